// What the console says about a real cluster without traffic, with cut links, and with all regions drained.

import http from 'node:http'
import path from 'node:path'

import { Stage, run } from '../clients/cdn.mjs'
import { enter } from './cluster.mjs'
import { troubles } from './states.mjs'

const LIMIT = 30_000 // milliseconds until the console must know

/**
 * @typedef {object} Place
 * @property {(what: string, holds: boolean, evidence?: unknown) => void} claim
 * @property {(selector: string, pattern: RegExp) => Promise<boolean>} shows Waits for the text of all elements that match.
 * @property {(...words: string[]) => Promise<unknown>} command
 * @property {import('./screen.mjs').Screen} screen
 * @property {http.Server} origin
 * @property {string} site
 */

/** @type {(server: http.Server, port: number) => Promise<void>} */
const listen = (server, port) => new Promise(resolve => server.listen(port, '127.0.0.1', resolve))

/** @param {http.Server} server */
const findPort = server => /** @type {import('node:net').AddressInfo} */ (server.address()).port

/** @param {Place} place */
async function checkOrigin ({ claim, shows, screen, origin }) {
  const port = findPort(origin)
  await screen.go('origins')
  claim('an origin without requests is checked', await shows('.verdict', /^Healthy$/), await screen.text())
  origin.close()
  origin.closeAllConnections()
  claim('its stop shows without traffic', await shows('.verdict', /^Failing at 3 of 3 edges since/) &&
    await shows('.failures li', /^Origin \S+ refuses connections since/), await screen.text())
  await listen(origin, port)
  claim('and so does its return', await shows('.verdict', /^Healthy$/) && await shows('.banner', /^$/), await screen.text())
}

/** @param {Place} place */
async function checkCuts ({ claim, shows, screen, command }) {
  await command('net', 'cut', 'fra', 'origin')
  claim('one cut link is blamed on its edge', await shows('.failures li', /^Edge fra-1 cannot reach the origin/) &&
    await shows('.verdict', /^Unreachable from 1 of 3 edges/) && await shows('.wires .failing > span', /^fra-1$/), await screen.text())
  await screen.go('map')
  claim('the map marks that edge, and not the origin', await shows('.map-alarm', /^fra-1: no origin$/), await screen.text())
  await command('net', 'cut', 'fra', 'rest')
  const hasNoticed = await shows('.failures', /No quorum at control-2/) && await shows('.failures', /no heartbeats from fra-1/)
  claim('a region that is cut off is the only one that is marked', hasNoticed &&
    await shows('.region:not([aria-label=Frankfurt]) .alarms li', /^$/), await screen.text())
  await command('net', 'heal')
  claim('healing needs no traffic either', await shows('h1', /^All systems operational$/), await screen.text())
}

/** @param {Place} place */
async function checkDrains ({ claim, shows, screen, command, site }) {
  for (const region of ['iad', 'fra', 'nrt']) await command('region', region, 'drain')
  claim('with all regions drained the site is down', await shows('h1', /^The site is down$/), await screen.text())
  const statuses = []
  for (let n = 0; n < 9; n++) statuses.push((await fetch(site)).status)
  claim('and the errors of the front door count', statuses.every(status => status === 503) &&
    await shows('.stats', /Error rate \(5xx\)\s+100\.0\s%\s+9 at front doors/i), `${statuses}\n${await screen.text()}`)
}

/** @param {{ chromium: unknown, claim: Place['claim'], meridian: string }} options */
export async function checkRealHealth ({ chromium, claim, meridian }) {
  const origin = http.createServer((_request, response) => response.writeHead(200, { 'cache-control': 'max-age=600' }).end('page'))
  await listen(origin, 0)
  const stage = new Stage(meridian)
  try {
    const size = ['--regions', 'iad,fra,nrt', '--control-settings', path.join(import.meta.dirname, 'control.toml')]
    const { cdn, folder, site } = await stage.up(`http://127.0.0.1:${findPort(origin)}`, size)
    const [link] = await cdn.until('printing the link of the console', async () => /http:\S+\/#[\w-]+/.exec(cdn.said))
    const screen = await enter({ chromium, link })
    /** @type {Place} */
    const place = {
      claim,
      screen,
      origin,
      site,
      shows: (selector, pattern) => screen.becomes(
        `${pattern}.test([...document.querySelectorAll('${selector}')].map(one => one.innerText ?? one.textContent).join('\\n').trim())`, LIMIT),
      async command (...words) {
        const { works, said } = await run([meridian, ...words, '--dir', folder])
        if (!works) throw new Error(said)
      }
    }
    for (const check of [checkOrigin, checkCuts, checkDrains]) await check(place)
    const complaints = await troubles(screen)
    claim('the browser reports no error', complaints.length === 0, complaints.join('\n'))
  } finally {
    await stage.end()
    origin.close()
  }
}
