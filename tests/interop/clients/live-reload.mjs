// A development server with live reload: an edited module reloads the page, an edited style
// changes it.

import fs from 'node:fs'
import path from 'node:path'

import { node } from './cdn.mjs'
import { temporaryFolder } from '../cache-tests/processes.mjs'

const QUIET = 12_000 // milliseconds: developers think longer than 10 s

const FILES = {
  'index.html': `<!doctype html><title>App</title><link rel="icon" href="data:,">
<link rel="stylesheet" href="/style.css"><script type="module" src="/client.js"></script>
<script type="module" src="/main.js"></script><p id="app"></p>`,
  'style.css': 'p { color: rgb(1, 1, 1) }',
  'main.js': "import { text } from './text.js'\ndocument.querySelector('#app').textContent = text",
  'text.js': "export const text = 'first'",
  'client.js': `window.lost = []
const socket = new WebSocket('ws://' + location.host, 'vite-hmr')
socket.onmessage = ({ data }) => {
  const { type } = JSON.parse(data)
  if (type === 'connected') window.connected = true
  if (type === 'full-reload') location.reload()
}
socket.onclose = () => window.lost.push('WebSocket')
const changes = new EventSource('/changes')
changes.onmessage = ({ data }) => {
  document.querySelector('link[rel=stylesheet]').href = '/' + data + '?' + Date.now()
}
changes.onerror = () => window.lost.push('event stream')`
}

export async function liveReload ({ stage, place, claim }) {
  const root = temporaryFolder()
  // Written in one step, so that no half of a file is served.
  const write = (name, text) => {
    fs.writeFileSync(path.join(root, `${name}~`), text)
    fs.renameSync(path.join(root, `${name}~`), path.join(root, name))
  }
  for (const [name, text] of Object.entries(FILES)) write(name, text)
  const { url } = await stage.start('dev server', node('dev-server.mjs', root))
  const { site } = await stage.up(url)
  const tab = await place.chromium.tab()
  const says = text => tab.becomes(`document.querySelector('#app').textContent === '${text}'`)
  const state = () => tab.evaluate(`JSON.stringify({ lost: window.lost, connected: window.connected,
    text: document.body.innerText, color: getComputedStyle(document.querySelector('p')).color })`)
  const check = async (what, holds) => claim(what, holds, holds || await state())

  await tab.send('Page.navigate', { url: `${site}/` })
  await check('the page runs its modules', await says('first'))
  await check('its WebSocket is connected', await tab.becomes('window.connected', 5000))
  write('text.js', "export const text = 'second'")
  await check('an edited module reloads the page', await says('second'))
  await tab.becomes('window.connected', 5000)
  await new Promise(resolve => setTimeout(resolve, QUIET))
  await check(`both connections outlive ${QUIET / 1000} quiet seconds`,
    await tab.evaluate('window.lost.length === 0'))
  write('style.css', 'p { color: rgb(2, 2, 2) }')
  await check('an edited style changes the page', await tab.becomes(
    "getComputedStyle(document.querySelector('p')).color === 'rgb(2, 2, 2)'"))
}
