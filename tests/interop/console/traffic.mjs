// The Traffic page and the errors on the map: with the fake console, and with a cluster in front of a failing origin.

import http from 'node:http'

import { Stage } from '../clients/cdn.mjs'
import { enter } from './cluster.mjs'
import { ADVICE, MARKUP } from './fake-traffic.mjs'
import { before, troubles } from './states.mjs'

const ROWS = "document.querySelectorAll('.lines tbody tr')"
const selectText = selector => `document.querySelector(${JSON.stringify(selector)}).innerText`
export const showsText = (screen, selector, text) => screen.becomes(`${selectText(selector)}.includes(${JSON.stringify(text)})`)
export const setField = (screen, name, value) => screen.see(`{
  const field = document.querySelector('[name=${name}]')
  field.value = ${JSON.stringify(value)}
  field.dispatchEvent(new Event('change', { bubbles: true }))
}`)
export const followLink = (screen, text) =>
  screen.becomes(`{ const link = [...document.links].find(one => one.innerText.includes('${text}')); link?.click(); Boolean(link) }`)

// Records the polls of the page from now on, when they start.
const recordPolls = screen => screen.see(`{
  const original = fetch
  window.polls = []
  window.fetch = (path, options) => { if (path.startsWith('/v1/traffic')) polls.push(path); return original(path, options) }
}`)

async function checkMap ({ fake, open, claim }) {
  const fill = counts => { fake.seconds = fake.seconds.map(({ at }) => ({ at, edges: { 'fra-1': counts } })) }
  clearInterval(fake.beat)
  fill({ requests: 20, hits: 10, errors: 10 })
  const old = await open('map', {})
  claim('without attempts, all but the hits reach the origin', await showsText(old, '.stats', 'Origin\n10/s'), await old.text())
  fill({ requests: 20, hits: 10, stale: 0, errors: 10, attempts: 12 })
  const screen = await open('map', {})
  claim('errors and retries reach the origin', await showsText(screen, '.stats', 'Origin\n12/s') && await showsText(screen, '.stats', 'Requests\n20/s'), await screen.text())
  claim('errors without a problem are not called operational', await showsText(screen, 'h1', 'Elevated error rate'), await screen.text())
  claim('errors have a number', await followLink(screen, '600 errors in 1 min'), await screen.text())
  claim('the errors link to their URLs', await showsText(screen, '.top-lists', 'status 5xx') && await showsText(screen, '.top-lists', '/cart'), await screen.text())
}

async function checkAdvice ({ open, claim }) {
  const screen = await open('traffic', {})
  claim('advice needs a site', await showsText(screen, '.columns', 'Select a site'), await screen.text())
  await showsText(screen, '[name=site]', 'shop')
  await setField(screen, 'site', 'shop')
  await screen.see('navigator.clipboard.writeText = async text => { window.copied = text }; 0')
  await screen.press('Copy')
  claim('advice is copied unchanged', await screen.becomes(`window.copied === ${JSON.stringify(ADVICE)}`), await screen.text())
  claim('the address keeps the site', await screen.see("location.hash.startsWith('#traffic/shop')"), await screen.see('location.hash'))
}

async function checkText ({ open, claim }) {
  const screen = await open('traffic/shop', {})
  const claimText = async selector => claim(`markup stays text in ${selector}`,
    await showsText(screen, selector, MARKUP) && await screen.see('document.images.length === 0'), await screen.text())
  for (const selector of ['.causes', '.top-lists', '.lines', '[name=site]']) await claimText(selector)
  await screen.press('Agents')
  await claimText('.top-lists table')
  await screen.press('Misses')
  const url = JSON.stringify(`http://shop.example/${MARKUP}`)
  await screen.press(`/${MARKUP}`)
  await followLink(screen, 'Explain')
  claim('a URL is explained', await screen.becomes(`document.querySelector('[name=url]').value === ${url} && document.querySelectorAll('.answer').length === 3`), await screen.text())
  await screen.see('history.back()')
  await screen.press(`/${MARKUP}`)
  await followLink(screen, 'Purge…')
  claim('or filled in for a purge', await screen.becomes(`document.querySelector('[name=what]').value === ${url}`), await screen.text())
  const said = await troubles(screen)
  claim('the browser reports no error', said.length === 0, said.join('\n'))
}

async function checkTail ({ fake, open, claim }) {
  const screen = await open('traffic/shop', {})
  const { queries } = fake.traffic
  claim('each poll continues the last', await screen.becomes(`${ROWS}.length >= 16`) && queries[2].from === 'fra-1:2', JSON.stringify(queries))
  await setField(screen, 'status', '5xx')
  claim('filters go to the edges', await screen.becomes(`${ROWS}.length > 0 && [...${ROWS}].every(row => row.innerText.includes('502'))`), await screen.text())
  claim('and into the command', await showsText(screen, '.tail', 'meridian traffic tail shop --status 5xx'), await screen.text())
  await screen.see("document.querySelector('.lines .opens').focus()")
  await recordPolls(screen)
  claim('the focus in a row pauses the tail, while the report goes on',
    await screen.becomes('polls.length > 0') && await screen.see("polls.every(path => !path.includes('/tail'))"), await screen.see('polls.join()'))
  await screen.press('Resume')
  claim('it resumes', await screen.becomes("polls.some(path => path.includes('/tail'))"), await screen.text())
  await setField(screen, 'status', 'bad')
  claim('an invalid filter is explained', await showsText(screen, '.tail', 'A status such as 404'), await screen.text())
  await screen.press('Query parameter')
  claim('a cause filters the tail', await screen.becomes("polls.some(path => path.includes('cause=query') && !path.includes('status'))"), await screen.see('polls.join()'))
}

async function checkHidden ({ open, claim }) {
  const screen = await open('traffic/shop', {})
  await screen.becomes(`${ROWS}.length > 0`)
  await recordPolls(screen)
  const setHidden = value => `Object.defineProperty(document, 'hidden', { value: ${value}, configurable: true }); document.dispatchEvent(new Event('visibilitychange'))`
  // Hides the tab just when a poll is due, so that its absence needs no waiting.
  await screen.see(`{
    const original = setTimeout
    window.timers = 0
    window.setTimeout = (run, delay) => run.name !== 'run' ? original(run, delay) : original(() => { timers++; if (timers === 1) { ${setHidden(true)}; polls = [] } run() }, delay)
  }`)
  claim('a hidden tab does not poll', await screen.becomes('timers > 0') && await screen.see('polls.length === 0'), await screen.see('polls.join()'))
  await screen.see(setHidden(false))
  claim('a visible one polls again', await screen.becomes("polls.some(path => path.includes('/tail')) && polls.some(path => path.includes('traffic?'))"), await screen.see('polls.join()'))
}

async function checkFailures ({ fake, open, claim }) {
  const screen = await open('traffic/blog', {})
  claim('a site without requests says so', await showsText(screen, '.summary', 'No requests yet'), await screen.text())
  await showsText(screen, '[name=site]', 'shop')
  fake.traffic.unreachable = [{ edge: 'nrt-1', error: 'connection refused' }]
  await setField(screen, 'site', 'shop')
  claim('a missing edge is named', await showsText(screen, '.summary', 'No data from 1 edge (nrt-1): connection refused'), await screen.text())
  fake.traffic.failure = 'overloaded'
  claim('after a failure the figures stay, with their time', await showsText(screen, '.summary', 'Not updated since') && await showsText(screen, '.summary', '58.0 %'), await screen.text())
  Object.assign(fake.traffic, { failure: null, unreachable: [] })
  claim('the page recovers', await screen.becomes(`!${selectText('.summary')}.includes('✕')`), await screen.text())
}

async function checkWidths ({ open, claim }) {
  const screen = await open('traffic/shop', {})
  await screen.becomes(`${ROWS}.length > 0`)
  for (const width of [320, 390, 901, 1440]) {
    await screen.resize(width, 844)
    claim(`long URLs fit into ${width} px`, await screen.becomes("[document.documentElement, document.querySelector('.lines')].every(one => one.scrollWidth <= one.clientWidth)"), await screen.text())
  }
}

export const TRAFFIC_STATES = [
  ['traffic: errors on the map', before({}, checkMap)],
  ['traffic: advice', before({}, checkAdvice)],
  ['traffic: text and actions', before({}, checkText)],
  ['traffic: the tail', before({}, checkTail)],
  ['traffic: a hidden tab', before({}, checkHidden)],
  ['traffic: empty and failing', before({}, checkFailures)],
  ['traffic: widths', before({}, checkWidths)]
]

async function checkAccess (base, claim) {
  for (const path of ['/v1/traffic', '/v1/traffic/tail', '/v1/outage']) {
    const { status } = await fetch(base + path)
    claim(`${path} needs the key`, status === 401, status)
    const stream = await fetch(`${base}/v1/live?watch=${encodeURIComponent(path)}`)
    claim('also when it is watched', stream.status === 401, stream.status)
  }
}

// Sends the path as it is: `fetch` would escape the markup. Resolves to the `Cache-Status`.
const requestPath = (site, path, headers) => new Promise((resolve, reject) => {
  http.get(site, { path, headers }, response => response.resume().on('end', () => resolve(response.headers['cache-status']))).on('error', reject)
})

async function checkRequests ({ chromium, claim, link, site }) {
  const screen = await enter({ chromium, link }, 'traffic')
  claim('a new cluster has no requests', await showsText(screen, '.summary', 'No requests yet') && await showsText(screen, '.tail', 'Waiting for requests'), await screen.text())
  for (let n = 0; n < 10; n++) {
    for (const path of ['/good', '/bad?token=secret']) await requestPath(site, path, { 'user-agent': MARKUP })
  }
  claim('the totals are exact', await showsText(screen, '.summary', '20 requests at 1 edge, hit ratio 45.0 %'), await screen.text())
  claim('the tail has each request once', await screen.becomes(`${ROWS}.length === 20`), await screen.text())
  claim('the causes are shown', await showsText(screen, '.causes', 'First request') && await showsText(screen, '.causes', 'Origin errors'), await screen.text())
  claim('no parameter value is shown', !(await screen.text()).includes('secret'), await screen.text())
  await screen.press('Agents')
  claim('a user agent stays text', await showsText(screen, '.top-lists', MARKUP) && await screen.see('document.images.length === 0'), await screen.text())
  await screen.go('map')
  await followLink(screen, '10 errors in 1 min')
  claim('the map leads to the failing URL', await screen.becomes(`/bad\\s+10$/.test(${selectText('.top-lists table')}.trim())`), await screen.text())
  await screen.press('Misses')
  await screen.press('/good')
  await followLink(screen, 'Explain')
  claim('a cached URL is explained', await showsText(screen, '.answers', 'from the cache'), await screen.text())
  claim('with its fate in an outage', await showsText(screen, '.answers', 'In an outage: served'), await screen.text())
  await requestPath(site, '/good?q=shoes')
  await screen.go('traffic')
  await screen.press('/good')
  await followLink(screen, 'Purge…')
  await screen.press('Purge')
  await showsText(screen, '.guide', 'Applied by 1 of 1')
  const cacheStatus = await requestPath(site, '/good?q=shoes')
  claim('a purge beside a path covers its queries', cacheStatus.includes('fwd='), cacheStatus)
  await requestPath(site, '/good')
  await screen.go('traffic')
  claim('and purged, which is the cause of its next miss', await showsText(screen, '.causes', 'Purged'), await screen.text())
}

// A cluster of its own, so that the counts are exact.
export async function checkRealTraffic ({ chromium, claim, meridian }) {
  const origin = http.createServer(({ url }, response) =>
    response.writeHead(...url.startsWith('/bad') ? [500] : [200, { 'cache-control': 'max-age=600' }]).end('text'))
  await new Promise(resolve => origin.listen(0, '127.0.0.1', resolve))
  const stage = new Stage(meridian)
  try {
    const { cdn, site } = await stage.up(`http://127.0.0.1:${origin.address().port}`)
    const [link] = await cdn.until('printing the link of the console', async () => /http:\S+\/#[\w-]+/.exec(cdn.said))
    await checkAccess(new URL(link).origin, claim)
    await checkRequests({ chromium, claim, link, site })
  } finally {
    await stage.end()
    origin.close()
  }
}
