// The Outage page, and `meridian open --outage` in two browsers.

import fs from 'node:fs'
import http from 'node:http'
import path from 'node:path'

import { Stage, run } from '../clients/cdn.mjs'
import { temporaryFolder } from '../cache-tests/processes.mjs'
import { enter } from './cluster.mjs'
import { MARKUP } from './fake-traffic.mjs'
import { before, troubles } from './states.mjs'

const showsText = (tab, text) => tab.becomes(`document.body.innerText.includes(${JSON.stringify(text)})`)

async function checkReport ({ open, claim }) {
  const screen = await open('outage', { width: 320 })
  claim('markup in URLs stays text', await showsText(screen, MARKUP) && await screen.see('document.images.length === 0'), await screen.text())
  claim('a missing edge is named', await showsText(screen, 'No data from 1 edge (nrt-1)'), await screen.text())
  claim('long URLs fit', await screen.see('document.documentElement.scrollWidth <= innerWidth'), await screen.text())
}

export const OUTAGE_STATES = [
  ['outage: a report', before({}, checkReport)]
]

async function checkPage ({ chromium, claim, cdn, site }) {
  const [link] = await cdn.until('printing the link of the console', async () => /http:\S+\/#[\w-]+/.exec(cdn.said))
  const screen = await enter({ chromium, link }, 'outage')
  claim('a new cluster has no requests', await showsText(screen, 'no requests yet'), await screen.text())
  for (const page of ['/', '/news', '/', '/']) await (await fetch(site + page)).text()
  const { origin, hash } = new URL(link)
  await cdn.until('counting the requests', async () =>
    (await (await fetch(`${origin}/v1/outage`, { headers: { authorization: `Bearer ${hash.slice(1)}` } })).json()).share === 0.75)
  await screen.press('Check again')
  for (const text of ['1 of 2 pages survive', '75.0 %', 'since the edges started', 'run meridian tune', '/site.css (not-cached)']) {
    claim(`the page shows ${text}`, await showsText(screen, text), await screen.text())
  }
  await screen.press('After 12 h')
  claim('and what fails later', await showsText(screen, 'expires'), await screen.text())
  const complaints = await troubles(screen)
  claim('the browser complains about nothing', complaints.length === 0, complaints.join('\n'))
}

async function checkRehearsal ({ chromium, claim, meridian, folder }, site, flags) {
  const programs = temporaryFolder()
  fs.writeFileSync(path.join(programs, 'xdg-open'), '#!/bin/sh\nprintf %s "$1" >"$PATH/opened"\n', { mode: 0o700 })
  const [operator, visitor] = [await chromium.tab(), await chromium.tab()]
  for (const tab of [operator, visitor]) await tab.send('Security.setIgnoreCertificateErrors', { ignore: true })
  const isLive = async (tab, page) => (await tab.open(site + page)).text.includes('From the origin')
  await visitor.open(site)
  const { said } = await run([meridian, 'open', '--outage', ...flags, '--dir', folder], { env: { PATH: programs } })
  await operator.send('Page.navigate', { url: `file://${fs.readFileSync(path.join(programs, 'opened'), 'utf8')}` })
  claim(`${site}: the rehearsal starts at the cached home page`,
    await operator.becomes(`location.href === '${site}/' && document.readyState === 'complete'`) && await showsText(operator, 'From the origin'), said)
  claim('an uncached page fails in that browser', !await isLive(operator, '/news'), said)
  claim('and works in another', await isLive(visitor, '/news'), said)
  await operator.open(/\S+\/stop/.exec(said)[0])
  claim('the printed link stops it', await isLive(operator, '/news'), said)
}

export async function checkRealOutage (place) {
  const origin = http.createServer(({ url }, response) => response
    .writeHead(200, { 'content-type': 'text/html', 'cache-control': url === '/news' ? 'no-cache' : 'max-age=7200, must-revalidate', etag: '"1"' })
    .end('<link rel=stylesheet href=/site.css>From the origin'))
  await new Promise(resolve => origin.listen(0, '127.0.0.1', resolve))
  const stage = new Stage(place.meridian)
  try {
    const up = { ...place, ...await stage.up(`http://127.0.0.1:${origin.address().port}`) }
    await checkPage(up)
    await checkRehearsal(up, up.site, [])
    await checkRehearsal(up, up.cluster.https, ['--https'])
  } finally {
    await stage.end()
    origin.close()
  }
}
