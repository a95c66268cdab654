// Proves that the list with which tests/cluster/visitor_loads.rs checks `meridian load --visitors` is Chromium's.

import { once } from 'node:events'
import fs from 'node:fs'
import http from 'node:http'
import path from 'node:path'

import { becomesTrue } from '../../scripts/support.mjs'

const FOLDER = path.join(import.meta.dirname, '../../cluster/visitor_loads')
const FILES = new Map([['/', 'page.html'], ['/sheet.css', 'sheet.css'], ['/frame.html', 'frame.html']])
const TYPES = new Map([['.html', 'text/html'], ['.css', 'text/css'], ['.js', 'text/javascript'], ['.svg', 'image/svg+xml'], ['.vtt', 'text/vtt']])

// After a broken icon or sound, Chromium would try the next one.
const PIXEL = Buffer.from('iVBORw0KGgoAAAANSUhEUgAAAAEAAAABCAYAAAAfFcSJAAAADUlEQVR42mNk+M9QDwADhgGAWjR9awAAAABJRU5ErkJggg==', 'base64')
const SOUND = Buffer.concat([Buffer.from('UklGRmQfAABXQVZFZm10IBAAAAABAAEAQB8AAEAfAAABAAgAZGF0YUAfAAA=', 'base64'), Buffer.alloc(8000, 128)])
const BODIES = new Map([['.png', PIXEL], ['.wav', SOUND], ['.svg', Buffer.from('<svg xmlns="http://www.w3.org/2000/svg"/>')]])

/**
 * @param {string} target
 * @param {http.ServerResponse} response
 */
function sendFile (target, response) {
  const file = FILES.get(target)
  const extension = path.extname(file ?? target.split('?')[0])
  response.setHeader('content-type', TYPES.get(extension) ?? 'application/octet-stream')
  response.end(file ? fs.readFileSync(path.join(FOLDER, file)) : BODIES.get(extension))
}

/**
 * Needs a browser with windows: only that loads icons.
 * @param {{ chromium: { tab: () => Promise<any> }, claim: (name: string, isTrue: boolean, detail: string) => void }} place
 */
export async function checkVisitorLoads ({ chromium, claim }) {
  const expected = fs.readFileSync(path.join(FOLDER, 'loads.txt'), 'utf8').trim().split('\n')
  /** @type {Set<string>} */
  const requested = new Set()
  const server = http.createServer(({ url = '' }, response) => {
    requested.add(url)
    sendFile(url, response)
  })
  await once(server.listen(0, '127.0.0.1'), 'listening')
  try {
    const { port } = /** @type {import('node:net').AddressInfo} */ (server.address())
    const tab = await chromium.tab()
    await tab.send('Emulation.setDeviceMetricsOverride', { width: 1440, height: 900, deviceScaleFactor: 1, mobile: false })
    await tab.open(`http://127.0.0.1:${port}/`)
    const listMissing = () => expected.filter(target => !requested.has(target))
    // Icons and prefetches follow the load event.
    const isComplete = await becomesTrue('all listed requests', async () => listMissing().length === 0)
    claim('Chromium requests all that visitors do', isComplete, listMissing().join('\n'))
    const others = [...requested].filter(target => !expected.includes(target))
    claim('and nothing else', others.length === 0, others.join('\n'))
  } finally {
    server.closeAllConnections()
    server.close()
  }
}
