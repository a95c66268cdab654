// The console of a real cluster: what its pages show and change is compared with what the nodes say.

import fs from 'node:fs'

import { becomesTrue } from '../../scripts/support.mjs'
import { Screen } from './screen.mjs'
import { PAGES, troubles } from './states.mjs'

const HERE = "document.documentElement.dataset.state === 'live'"
const NAMED = '/<img src=x onerror=alert(1)>'

// A node that refuses the request names the file of its token.
export async function json (url, options) {
  const response = await fetch(url, options), file = response.headers.get('meridian-token-file')
  if (!file) return response.json()
  return (await fetch(url, { ...options, headers: { authorization: `Bearer ${fs.readFileSync(file, 'utf8').trim()}` } })).json()
}

// A tab that opened the link of `up`.
export async function enter ({ chromium, link }, page = 'map') {
  const screen = await Screen.open(chromium, link)
  if (!await screen.becomes(HERE)) throw new Error(`not connected: ${await screen.text()}`)
  await screen.go(page)
  return screen
}

// Opens every page. `expected` has a text of each that depends on the cluster.
export async function visitPages (place, expected) {
  const { claim, base } = place
  const screen = await enter(place)
  for (const page of PAGES) {
    await screen.go(page)
    claim(`${page} shows the cluster`, await screen.becomes(`document.querySelector('main').innerText.includes('${expected[page]}')`), await screen.text())
  }
  const elsewhere = screen.tab.log.requests.map(({ url }) => url).filter(url => !url.startsWith(base))
  claim('nothing is requested elsewhere', elsewhere.length === 0, elsewhere.join('\n'))
  const said = await troubles(screen)
  claim('no error, and no breach of the policy', said.length === 0, said.join('\n'))
}

const pages = place => visitPages(place,
  { map: 'Tokyo', sites: 'edge files', traffic: 'Live requests', edges: 'iad-1', origins: 'closed', outage: 'requests', purges: 'No purges yet', control: 'Leader', load: 'measured', lab: 'Start' })

async function asking (place) {
  const { claim } = place
  const screen = await enter(place)
  await screen.press('Request a new page')
  claim('a new page comes from the origin', await screen.becomes("document.body.innerText.includes('From the origin: ')"), await screen.text())
  await screen.press('Request it again')
  claim('and then from the store', await screen.becomes("document.body.innerText.includes('From the cache: ')"), await screen.text())
  await screen.go('edges')
  await screen.see(`document.querySelector('input').value = ${JSON.stringify(NAMED)}; 0`)
  await screen.press('Explain')
  claim('a page named like markup stays text', await screen.becomes("document.querySelectorAll('.answer').length === 3") && await screen.see('document.images.length === 0'), await screen.text())
}

async function purging (place) {
  const { claim, cluster, headers } = place
  const screen = await enter(place, 'purges')
  await screen.see(`{ const field = document.querySelector('[name=what]'); field.value = ${JSON.stringify(NAMED)}; field.dispatchEvent(new Event('input', { bubbles: true })) }`)
  claim('the page names the command', (await screen.text()).includes(`meridian purge --url '${NAMED}' --wait effective`), await screen.text())
  await screen.press('Purge')
  claim('a purge arrives at each edge', await screen.becomes("document.body.innerText.includes('Applied by 3 of 3 edges') && document.querySelectorAll('.arrivals .way:not(.open)').length === 3"), await screen.text())
  const { purges } = await json(`${cluster.controls[0].url}/v1/purges`, { headers })
  claim('as the control plane says', purges.at(-1)?.selectors[0].url === encodeURI(NAMED), JSON.stringify(purges))
  claim('and its name stays text', await screen.see('document.images.length === 0'), await screen.text())
  const purge = async text => {
    await screen.see(`document.querySelector('[name=what]').value = ${JSON.stringify(text)}; 0`)
    await screen.press('Purge')
  }
  await screen.see('window.questions = []; window.confirm = text => questions.push(text) > 0; 0')
  await purge('/*.js')
  claim('a pattern purges its prefix, and the page says so', await screen.becomes("document.body.innerText.includes('all that starts with / is purged')"), await screen.text())
  await screen.press('Prefix')
  await purge(' ')
  claim('a blank prefix is refused', await screen.becomes("document.body.innerText.includes('must not be blank')"), await screen.text())
  claim('only the pattern, which covers the site, needs a confirmation', await screen.see('questions.length') === 1)
}

async function changing (place) {
  const { claim, cluster, headers } = place
  const screen = await enter(place)
  const intent = async () => (await json(`${cluster.controls[0].url}/v1/regions`, { headers })).regions.find(({ region }) => region === 'nrt').intent
  await screen.press('Tokyo')
  await screen.press('Drain')
  claim('a region is drained', await screen.becomes("document.body.innerText.includes('drained: no new clients')") && await intent() === 'drained', await screen.text())
  await screen.press('Tokyo')
  await screen.press('Undrain: accept clients again')
  claim('and gets clients again', await screen.becomes("!document.body.innerText.includes('drained: no new clients')") && await intent() === 'active', await screen.text())

  await screen.press('Tokyo')
  await screen.press('Cut Tokyo off')
  claim('a region is cut off, and every page says so', await screen.becomes("/cut off/.test(document.querySelector('.notice').innerText)"), await screen.text())
  await screen.go('control')
  await screen.press('Heal')
  claim('and healed', await screen.becomes("!/cut off/.test(document.querySelector('.notice').innerText)"), await screen.text())

  await screen.go('origins')
  const breaker = () => json(`${cluster.edges[0].admin}/v1/origins/origin-1/breaker`)
  await screen.press('Open')
  claim('a breaker opens', await screen.becomes("document.querySelector('.wires').innerText.includes('by an operator')") && (await breaker()).state === 'open', await screen.text())
  await screen.press('Auto')
  claim('and is left to itself again', await screen.becomes("!document.querySelector('.wires').innerText.includes('by an operator')") && (await breaker()).state === 'auto', await screen.text())
  const faults = async () => (await json(`${cluster.origins[0].admin}/v1/faults`)).faults.length
  await screen.press('503')
  const failing = count => becomesTrue(`the origin has ${count} faults`, async () => await faults() === count)
  claim('the origin gets a fault', await failing(1), await screen.text())
  await screen.press('None')
  claim('and loses it', await failing(0), await screen.text())
  await json(`${cluster.origins[0].admin}/v1/faults`, { method: 'DELETE' }) // whatever was found: others follow
}

async function loading (place) {
  const { claim } = place
  const screen = await enter(place, 'load')
  await screen.press('Known URLs')
  await screen.see("document.querySelector('[name=requests]').value = 600; document.querySelector('[name=rate]').value = 300; 0")
  await screen.press('Start')
  claim('a load test runs, and says what was measured, claimed and predicted',
    await screen.becomes("/Measured\\s+\\d[^]*Claimed\\s+\\d[^]*Predicted\\s+\\d/.test(document.body.innerText)", 30_000), await screen.text())
  await screen.go('map')
  claim('the map counts its requests', await screen.becomes("/Cache hit ratio\\s+\\d/.test(document.querySelector('.stats').innerText)"), await screen.text())
}

async function keys (place) {
  const { claim, base, chromium } = place
  for (const [what, url] of [['no', base], ['a wrong', `${base}/#0123456789abcdef0123456789abcdef`]]) {
    const screen = await Screen.open(chromium, url)
    claim(`with ${what} key the page is locked`, await screen.becomes("document.documentElement.dataset.state === 'locked'"), await screen.text())
    claim(`with ${what} key it says what to open`, (await screen.text()).includes('Open the link that meridian up printed to read'), await screen.text())
    const status = await screen.see("fetch('/v1/cuts', { method: 'POST', headers: { 'content-type': 'application/json' }, body: '{\"region\":\"nrt\"}' }).then(one => one.status)")
    claim(`with ${what} key the console refuses changes itself`, status === 401, status)
  }
}

async function tabs (place) {
  const { claim, chromium, link } = place
  const first = await Screen.open(chromium, link)
  const screens = [first]
  for (let n = 1; n < 8; n++) screens.push(await Screen.open(chromium, link, { like: first }))
  const connected = []
  for (const screen of screens) {
    await screen.tab.send('Page.bringToFront')
    connected.push(await screen.becomes(`${HERE} && document.querySelectorAll('.region').length === 3`))
  }
  claim('eight tabs work in one browser', connected.every(Boolean), connected.join(' '))
  const keyless = await Screen.open(chromium, `${place.base}/#edges`, { like: first })
  claim('a new tab needs no key of its own', await keyless.becomes(HERE), await keyless.text())
}

// `up` restarts what was killed; the page says what is missing, and goes on by itself.
async function killing (place) {
  const { claim, read } = place
  const screen = await enter(place, 'control')
  await screen.see("window.seen = []; new MutationObserver(() => { const now = document.documentElement.dataset.state; if (seen.at(-1) !== now) seen.push(now) }).observe(document.documentElement, { attributes: true }); 0")
  const { name, pid } = read().controls[1]
  const gone = "[...document.querySelectorAll('.replica.gone code')].map(one => one.textContent).join()"
  process.kill(pid, 'SIGSTOP') // after a kill alone, it may be back before the next poll
  claim('a silent replica is shown as down, and no other', await screen.becomes(`${gone} === '${name}'`), await screen.text())
  process.kill(pid, 'SIGKILL')
  claim('once it is killed, it comes back', await screen.becomes("document.querySelectorAll('.replica:not(.gone)').length === 3"), await screen.text())
  process.kill(read().origins[0].pid, 'SIGKILL')
  await screen.go('map')
  const asks = "[...document.querySelectorAll('.region > button:not([aria-busy])')].forEach(one => one.click())"
  claim('so does a killed origin', await screen.becomes(`${asks}; document.body.innerText.includes('From the origin: ')`, 30_000), await screen.text())
  process.kill(read().console.pid, 'SIGKILL')
  claim('a killed console is noticed, and found again', await screen.becomes(`seen.includes('lost') && ${HERE}`, 30_000), `${await screen.see('seen.join()')}\n${await screen.text()}`)
}

// Replicas that answer each for itself accept two values while they are apart.
export async function conflicts (place) {
  const { claim, cluster, headers } = place
  const screen = await enter(place)
  const write = ({ url }, value) => fetch(`${url}/v1/config/notes/today`, { method: 'PUT', headers, body: JSON.stringify({ value }) })
  await screen.press('Tokyo')
  await screen.press('Cut Tokyo off')
  await screen.becomes("/cut off/.test(document.querySelector('.notice').innerText)")
  const written = await Promise.all([write(cluster.controls[0], 'open'), write(cluster.controls[2], 'closed')])
  claim('both sides of a cut accept a value', written.every(({ ok }) => ok), written.map(({ status }) => status).join(' '))
  await screen.press('Heal')
  await screen.go('control')
  claim('both values are offered', await screen.becomes("/notes.today has 2 values/.test(document.body.innerText)"), await screen.text())
  await screen.press('Choose')
  const one = async () => (await json(`${cluster.controls[0].url}/v1/config/notes/today`, { headers })).value
  claim('the chosen one is left', await screen.becomes("!document.querySelector('.conflict')") && ['open', 'closed'].includes(await one()), await screen.text())
}

export const CLUSTER = [
  ['pages of a cluster', pages],
  ['asking', asking],
  ['purging', purging],
  ['changing', changing],
  ['a load test', loading],
  ['keys', keys],
  ['eight tabs', tabs],
  ['killed nodes', killing]
]
