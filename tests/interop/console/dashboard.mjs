// The banner of problems and the charts: with the fake console, and with a real cluster under `meridian load`.

import { execFile } from 'node:child_process'
import { promisify } from 'node:util'

import { TIME_SCALE, becomesTrue } from '../../scripts/support.mjs'
import { MARKUP } from './fake-traffic.mjs'
import { withSite } from './sites.mjs'
import { PAGES, before, troubles } from './states.mjs'
import { followLink, setField, showsText } from './traffic.mjs'

const count = (screen, selector, number) => screen.becomes(`document.querySelectorAll('${selector}').length === ${number}`)

async function checkBanner ({ fake, open, claim }) {
  const screen = await open('map', { calm: true })
  claim('a healthy cluster has no banner', await showsText(screen, 'h1', 'All systems operational') && await screen.see("document.querySelector('.banner').innerText === ''"), await screen.text())
  fake.failures = ['disk']
  claim('a warning marks its edge with a triangle', await showsText(screen, 'h1', 'Degraded') &&
    await screen.see("document.querySelector('.map-alarm[data-tone=warning]').textContent === 'fra-1: disk cache off'"), await screen.text())
  claim('its text stays text', await showsText(screen, '.failures', `${MARKUP} since at least`) && await screen.see('document.images.length === 0'), await screen.text())
  fake.failures = ['disk', 'origin']
  claim('symptoms are folded into their cause, and the worst comes first', await count(screen, '.failures li', 2) &&
    await showsText(screen, '.failures li', 'refuses connections') && await count(screen, '.banner details li', 4), await screen.text())
  claim('the map marks the origin and its links', await count(screen, '.map-alarm[data-tone=critical]', 1) && await count(screen, '.route.failing', 3), await screen.text())
  claim('the hit ratio loses its colour', await screen.see(`getComputedStyle(document.querySelector('.stats [data-tone=hit] b')).color ===
    getComputedStyle(document.querySelector('.quiet')).color`))
  const silent = []
  for (const page of PAGES) {
    await screen.go(page)
    if (!await screen.see("document.querySelector('.banner').innerText.includes('% fail') && document.title.startsWith('✕ Origin 127.0.0.1:8085')")) silent.push(page)
  }
  claim('every page has the banner and the title', silent.length === 0, silent.join())
  await followLink(screen, 'Check the origin')
  for (const text of ['Failing at 3 of 3 edges since', '127.0.0.1:8085', `Connection refused ${MARKUP}`, '3 open']) {
    claim(`the next step shows ${text}`, await showsText(screen, '.origin-card', text), await screen.text())
  }
  fake.failures = []
  claim('both go with the problem', await screen.becomes("document.title === 'Origins · Meridian' && document.querySelector('.banner').innerText === ''"), await screen.text())
  const said = await troubles(screen)
  claim('the browser reports no error', said.length === 0, said.join('\n'))
}

async function checkHang ({ fake, open, claim }) {
  fake.failures = ['hang']
  const screen = await open('map', { calm: true })
  const shows = pattern => screen.becomes(`${pattern}.test(document.querySelector('.stats')?.innerText)`)
  claim('waiting requests lower the hit ratio of the overview', await shows(/hit ratio\s+0\.0\s%\s+1,000,000,000 still waiting/i), await screen.text())
  await screen.go('traffic')
  claim('the shares of the charts include requests without an answer',
    await shows(/Requests\s+52\s[^]*hit ratio\s+57\.6\s%[^]*No answer\s+42\.3\s%\s+12 left, 10 still waiting/i), await screen.text())
}

async function checkBlindness ({ fake, url, open, claim }) {
  const screen = await open('map', { calm: true }), answer = fake.answer
  await showsText(screen, 'h1', 'All systems operational')
  fake.answer = (method, target, body) => target.pathname === '/v1/problems' ? [503, { detail: 'busy' }] : answer.call(fake, method, target, body)
  claim('a failed check is not taken for health', await showsText(screen, 'h1', 'Status unknown') && await showsText(screen, '.banner', 'health check fails'), await screen.text())
  fake.answer = answer
  // A hidden tab, whose long timer is shortened.
  await screen.tab.send('Page.addScriptToEvaluateOnNewDocument', {
    source: "Object.defineProperty(document, 'hidden', { value: true }); { const original = setInterval; window.setInterval = run => original(run, 100) }"
  })
  fake.failures = ['quorum']
  await screen.tab.open(`${url}/?hidden`)
  claim('the title of a hidden tab changes too', await screen.becomes("document.title.startsWith('✕ The control plane has no quorum ·')"), await screen.see('document.title'))
}

async function checkCharts ({ fake, open, claim }) {
  clearInterval(fake.beat) // the data must not move between two readings
  const screen = await open('traffic//misses/1h/fra', {})
  const read = selector => screen.see(`document.querySelector('${selector}').innerText`)
  claim('percentiles of a range come from the merged histogram', await showsText(screen, '.charts', 'p99 1.25 s'), await screen.text())
  claim('all charts mark all events', await count(screen, '.event-mark', 12), await screen.text())
  const series = await screen.see("fetch('/v1/series?range=1h&region=fra').then(one => one.json())")
  await screen.tab.send('Emulation.setFocusEmulationEnabled', { enabled: true })
  await screen.see("document.querySelector('.plot').focus()")
  claim('the focus shows a value, and one cursor in all charts', await count(screen, '.tooltip:not([hidden])', 1) && await count(screen, '.band:not([hidden])', 4), await screen.text())
  await screen.key('Home')
  claim('before the edges started there are no zeros', /Hit\s+–[^]*missing/.test(await read('.tooltip')), await read('.tooltip'))
  const [x, y] = await screen.see("{ const { left, top, width } = document.querySelector('.plot').getBoundingClientRect(); [left + width * 30.5 / 60, top + 9] }")
  await screen.tab.send('Input.dispatchMouseEvent', { type: 'mouseMoved', x, y })
  const findPoint = async () => {
    const text = await read('.tooltip')
    return series.points.findIndex(({ at, results }) =>
      text.includes(`– ${new Date((at + 60) * 1000).toLocaleTimeString('en-GB')}`) && text.includes(`Hit\t${results.hit.toLocaleString('en')}\t`))
  }
  await screen.becomes("document.querySelector('.plot').ariaValueNow === '30'")
  const pointed = await findPoint()
  claim('the pointer shows the exact count of its step', pointed > 0, await read('.tooltip'))
  await screen.key('ArrowLeft')
  claim('and an arrow key that of the step before', await findPoint() === pointed - 1, await read('.tooltip'))
  await screen.key('End')
  for (let n = 0; n < 60 && !(await read('.tooltip')).includes(MARKUP); n++) await screen.key('ArrowLeft')
  claim('the tooltip names events, as text', (await read('.tooltip')).includes(`Purged tag ${MARKUP}`) && await screen.see('document.images.length === 0'), await read('.tooltip'))
  await screen.press('24 h')
  claim('another range has other steps, and is in the address', await screen.becomes("document.querySelector('.plot').ariaValueMax === '95' && location.hash.endsWith('/24h/fra')"), await screen.text())
  await screen.resize(390, 844)
  for (const page of ['traffic', 'load']) {
    await screen.go(page)
    await screen.becomes("document.querySelector('.x-tick')?.checkVisibility()")
    const heights = await screen.see("[...document.querySelectorAll('.x-tick, .y-tick > span')].map(one => one.getBoundingClientRect().height)")
    claim(`at 390 px, the labels of ${page} keep their size`, heights.length > 0 && Math.min(...heights) >= 12, heights.join())
  }
  await screen.go('lab')
  const listLefts = selector => screen.see(`[...document.querySelectorAll('${selector}')].map(one => Math.round(one.getBoundingClientRect().left)).join()`)
  const gap = await screen.see("document.querySelector('.record').getBoundingClientRect().top - document.querySelector('.heads').getBoundingClientRect().bottom")
  claim('and the heads of the lab are right above their lines', Math.abs(gap) < 1 && await listLefts('.heads section') === await listLefts('.rest .life'), gap)
}

export const DASHBOARD_STATES = [
  ['dashboard: problems', before({}, checkBanner)],
  ['dashboard: a hang', before({}, checkHang)],
  ['dashboard: unknown health', before({}, checkBlindness)],
  ['dashboard: charts', before({}, checkCharts)]
]

const BODY = 'x'.repeat(5000)
const sent = { requests: 0, bytes: 0 }

// The load tool measures at the client and the charts at the edge, so the origin's delay has to dominate both, also on a
// busy machine. Only one region has slow responses: a mean of the percentiles of regions would be wrong.
function respondSlowly ({ url, rawHeaders }, response) {
  const isSlow = rawHeaders.join().includes('nrt-1') && sent.requests % 2 === 0, isMissing = url.startsWith('/missing')
  sent.requests++
  sent.bytes += isMissing ? 0 : BODY.length
  setTimeout(() => response.writeHead(isMissing ? 404 : 200, { 'cache-control': 'max-age=600' }).end(isMissing ? '' : BODY), isSlow ? 2200 : 550)
}

// The buckets of the histogram end at 64, 96, 128, 192, 256… µs.
function findBucket (millis) {
  const doublings = Math.floor(Math.log2(millis / 0.064))
  return 2 * doublings + (millis / 0.064 / 2 ** doublings >= 1.5 ? 1 : 0)
}

// The totals in the legends, by their labels: counts, bytes and milliseconds.
async function readTotals (screen) {
  const units = { kB: 1e3, MB: 1e6, s: 1e3 }
  const entries = await screen.see("[...document.querySelectorAll('.chart .keys li')].map(one => [one.childNodes[1].data, one.lastChild.innerText])")
  return Object.fromEntries(entries.map(([label, text]) => [label, parseFloat(text.replaceAll(',', '')) * (units[text.split(' ')[1]] ?? 1)]))
}

async function checkLoad ({ screen, claim, meridian, folder }) {
  const { stdout } = await promisify(execFile)(meridian, ['load', '--dir', folder, '--json', '--host', 'charts.example', '--objects', '3',
    '--once', '65%', '--missing', '5%', '--requests', '400', '--regions', 'fra,nrt', '--connections', '50', '--threads', '1'], { timeout: 120_000 * TIME_SCALE })
  const { total, regions } = JSON.parse(stdout)
  await screen.go('traffic/charts')
  claim('the charts have all requests of the site', await showsText(screen, '.stats', `Requests\n${total.requests}\n`), await screen.text())
  const shown = await readTotals(screen)
  const compare = (name, found, wanted) => claim(`${name}: within 1 % of the load test`, wanted > 0 && Math.abs(found - wanted) <= wanted / 100, `${found}, not ${wanted}`)
  const hits = total.claimed.hit + total.claimed.collapsed, pages = total.answered_bytes / BODY.length // a 404 has no body
  compare('hits', shown.Hit + shown.Stale, hits)
  compare('misses', shown.Miss + shown.Bypass, total.requests - hits)
  compare('2xx', shown['2xx'], pages)
  compare('4xx', shown['4xx'], total.answered - pages)
  compare('bytes to clients', shown['To clients'], total.answered_bytes)
  compare('bytes from the origin', shown['From origins'], sent.bytes)
  // The tool has no p95, but it lies between these two.
  for (const [name, low, high] of [['p50', 'p50', 'p50'], ['p95', 'p90', 'p99'], ['p99', 'p99', 'p99']]) {
    const [min, max] = [low, high].map(key => findBucket(total.latency_seconds[key] * 1000)), found = findBucket(shown[name])
    claim(`${name}: within one bucket`, found >= min - 1 && found <= max + 1, `${shown[name]} ms, not ${JSON.stringify(total.latency_seconds)}`)
  }
  const drawn = await screen.see(`{
    const plot = document.querySelector('.plot'), press = key => plot.dispatchEvent(new KeyboardEvent('keydown', { key }))
    press('Home')
    Array.from({ length: 60 }, () => { const [, requests] = /Total: (\\d+)/.exec(plot.ariaValueText); press('ArrowRight'); return Number(requests) })
  }`)
  compare('the sum of the steps', drawn.reduce((sum, one) => sum + one), total.requests)
  await setField(screen, 'region', 'nrt')
  claim('a region has its own', await showsText(screen, '.stats', `Requests\n${regions.find(({ region }) => region === 'nrt').requests}\n`), await screen.text())
}

async function checkCluster (place) {
  const { screen, claim, open, command, origin, visit, edit, read, press, sees } = place
  await open()
  await sees('the site is in use', 'In use at 3 of 3 edges')
  await checkLoad(place)
  await command('purge', '--url', 'http://charts.example/o/1')
  claim('the new site and the purge are marked', await count(screen, '.chart:first-child .mark-icon[data-kind=purge]', 1) &&
    await count(screen, '.chart:first-child .event-mark [data-kind=site]', 1), await screen.text())
  await screen.go('purges')
  claim('the history names the site of a purge', await showsText(screen, '.purges tbody', '/o/1\tcharts'), await screen.text())

  origin.close()
  const address = new URL(origin.url).host
  // A breaker only counts recent failures, so they go on until the page reports it.
  let failures = 0
  const isReported = await becomesTrue('the banner names the origin', async () => {
    await visit('fra', `/gone/${failures++}`)
    return screen.see(`document.querySelector('.failures').innerText.includes('Origin ${address}')`)
  })
  claim('a stopped origin is in the banner and the title', isReported &&
    await screen.see(`document.title.includes('${address}')`), await screen.text())
  await screen.go('origins')
  claim('and first among the origins, with its error', await showsText(screen, '.origin-card', address) && await showsText(screen, '.origin-card', 'refused'), await screen.text())

  await screen.go('sites/charts')
  await screen.see('(window.confirm = () => true, true)') // the origin is down, and a preset purges the site
  await edit(text => `preset = "spa"\n${text}`)
  await press('Save to all edges')
  await sees('a site with a preset is saved', 'Revision 2')
  claim('and keeps it unexpanded', (await read()).includes('preset = "spa"') && !(await read()).includes('[[rule]]'), await read())
}

export const DASHBOARD = [['dashboard: a real cluster', withSite('charts', checkCluster, respondSlowly)]]
