// The experiments of the lab: each by clicks, and by the keys of a keyboard and of a presenter's remote. What the page
// says is compared with what the nodes say, also while some of them are killed.

import fs from 'node:fs'
import path from 'node:path'

import { becomesTrue } from '../../scripts/support.mjs'
import { enter, json } from './cluster.mjs'

const STARTS = 90_000 // milliseconds for a cluster of its own, on a busy machine
const SLOW = 120_000 // for a breaker, and for the end of what no page shows, after 45 s
const RETURNS = 60_000 // for a node that was killed

const said = (screen, text, patience) => screen.becomes(`document.querySelector('main').innerText.includes(${JSON.stringify(text)})`, patience)

// Whether the record says something for the second time.
const twice = (screen, text, patience) =>
  screen.becomes(`[...document.querySelectorAll('.record .say')].filter(one => one.innerText.includes(${JSON.stringify(text)})).length === 2`, patience)

// What the last column of the tester's notes with an entry says.
const note = (screen, name) => screen.see(`{
  const row = [...document.querySelectorAll('.notes tr')].find(one => one.cells[0].innerText === ${JSON.stringify(name)})
  ;[...row?.cells ?? []].slice(1).map(one => one.innerText).filter(one => one !== 'not tried').at(-1)
}`)

// A key, once the last step has its answer.
const key = async (screen, ...which) => {
  await screen.becomes("document.querySelector('.steps:not([aria-busy]) button')")
  await screen.key(...which)
}
const next = screen => key(screen, 'PageDown') // a click of a presenter's remote
const digit = (screen, number) => key(screen, String(number), `Digit${number}`, String(number))

const readLab = ({ base, link }) => json(`${base}/v1/lab`, { headers: { authorization: `Bearer ${new URL(link).hash.slice(1)}` } })

// The cluster that an experiment has started, as the console names its folder.
const stage = async place => {
  const { dir } = await readLab(place)
  return JSON.parse(fs.readFileSync(path.join(dir, 'cluster.json'), 'utf8'))
}

// Waits until `look` gives true.
const eventually = (look, patience = RETURNS) => becomesTrue(String(look), look, patience)

const answers = ({ cluster, headers }) => Promise.all(cluster.controls.map(async ({ url }) => {
  const answer = await fetch(`${url}/v1/config/lab/cap`, { headers })
  return { status: answer.status, ...await answer.json() }
}))

// Compares what each replica answers, sorted. They may have to elect a leader first.
async function agree (place, want) {
  let found
  const word = ({ status, value, siblings }) => siblings?.map(one => one.value).sort().join(' or ') ?? value ?? status
  const isSo = await eventually(async () => (found = (await answers(place)).map(word).sort().join()) === want)
  place.claim(`as the replicas say: ${want}`, isSo, found)
}

async function refuses (place) {
  const { claim, read } = place
  const screen = await enter(place, 'lab')
  await screen.press('Start')
  // On a busy machine the replicas may just elect a leader: the page says so, and a presenter starts again.
  const hasStarted = await eventually(async () => {
    if (await said(screen, 'v1 is everywhere', 5_000)) return true
    if ((await screen.text()).includes('does not accept the write')) await screen.press('Start')
    return false
  }, STARTS)
  claim('a value is everywhere', hasStarted, await screen.text())
  await screen.press('Cut ')
  claim('a replica is cut off', await said(screen, 'all links are cut'), await screen.text())
  await screen.press('Write v2')
  claim('the others take a value', await said(screen, 'write v2\ndone in'), await screen.text())
  await screen.press('Read in')
  claim('it refuses to read', await said(screen, 'read refused\n503 no_quorum'), await screen.text())
  await agree(place, '503,v2,v2')
  await screen.press('Heal the network')
  claim('healed, all have the value', await said(screen, 'healed, all have v2'), await screen.text())
  await agree(place, 'v2,v2,v2')
  claim('the verdict: nothing old', await eventually(async () => await note(screen, 'Verdict') === 'nothing old'), await screen.text())

  // Again by digits. One of the two replicas that are left is killed meanwhile.
  await digit(screen, 1)
  claim('cut off by a digit', await twice(screen, 'all links are cut'), await screen.text())
  const names = (await readLab(place)).lines.map(({ id }) => id) // the last one is cut off
  process.kill(read().controls.find(({ name }) => name === names[1]).pid, 'SIGKILL')
  await digit(screen, 2)
  claim('without a majority nothing is written, or once it is back', await screen.becomes("/write v3: no answer|write refused|write v3\\ndone in/.test(document.body.innerText)", RETURNS), await screen.text())
  claim('it goes on with the replica that came back', await eventually(async () => {
    if (await screen.see("/write v\\d\\ndone in[^]*write v\\d\\ndone in/.test(document.body.innerText)")) return true
    await digit(screen, 2)
    return false
  }), await screen.text())
  await digit(screen, 5)
  claim('healed by a digit, all have the same', await twice(screen, 'healed, all have v', RETURNS), await screen.text())
  const value = (await readLab(place)).rows.at(-1).say.split(' ').at(-1)
  await agree(place, [value, value, value].join())
  claim('the verdict is the same: a killed replica gave nothing old', await eventually(async () => await note(screen, 'Verdict') === 'nothing old'), await screen.text())
}

// With replicas that answer for themselves, by the clicks of a presenter's remote.
async function accepts (place) {
  const { claim } = place
  const screen = await enter(place, 'lab')
  await screen.press('Answers (AP)')
  claim('a value is everywhere', await said(screen, 'v1 is everywhere', STARTS), await screen.text())
  for (const text of ['all links are cut', 'write v2', 'reads v1', 'write v3', 'both are kept']) {
    await next(screen)
    claim(`the next click: ${text}`, await said(screen, text), await screen.text())
  }
  await agree(place, 'v2 or v3,v2 or v3,v2 or v3')
  await screen.key('PageUp')
  claim('a click back shows the moment before', await said(screen, 'The cluster keeps running'), await screen.text())
  await next(screen)
  await next(screen)
  claim('one is chosen', await said(screen, 'v2 is chosen'), await screen.text())
  await agree(place, 'v2,v2,v2')
  claim('the verdict: none refused', await eventually(async () => await note(screen, 'Verdict') === 'none refused'), await screen.text())
}

async function copies (place) {
  const { claim } = place
  const screen = await enter(place, 'lab/copies')
  const heads = () => screen.see("[...document.querySelectorAll('.heads .value')].map(one => one.innerText).join()")
  await next(screen)
  claim('each region stores the page', await said(screen, 'v1 is cached', STARTS), await screen.text())
  const { edges, controls, token_file: token } = await stage(place)
  const headers = { authorization: `Bearer ${fs.readFileSync(token, 'utf8').trim()}` }
  // What clients get now, and whether the last purge has arrived everywhere.
  const pages = async (name = 'page.txt') => {
    const texts = await Promise.all(edges.map(async ({ url }) => (await fetch(`${url}/${name}`)).text()))
    return texts.map(text => text.trim()).join()
  }
  const purged = async () => {
    const { edges } = (await json(`${controls[0].url}/v1/purges?most=1`, { headers })).purges[0]
    return edges.total === 3 && edges.acked === 3
  }
  const matches = async (want, name) => {
    const [shown, got] = [await heads(), await pages(name)]
    claim(`clients get what the page shows: ${want}`, shown === want && got === want, `${shown} and ${got}`)
  }
  await digit(screen, 1)
  claim('a fix is not seen', await said(screen, 'v2 is deployed'), await screen.text())
  await matches('v1,v1,v1')
  const lanes = await screen.see("new Set([...document.querySelectorAll('.record .event.old')].map(one => one.getBoundingClientRect().left)).size")
  claim('each region has its old copy on its own line', lanes === 3, lanes)
  await next(screen)
  claim('until the purge', await said(screen, 'purged in') && await purged(), await screen.text())
  await matches('v2,v2,v2')
  claim('the verdict: no old page', await eventually(async () => await note(screen, 'Verdict') === 'no old page after a purge'), await screen.text())
  await next(screen)
  claim('a new name needs no purge', await said(screen, 'v3 has a new name'), await screen.text())
  await matches('v3,v3,v3', 'page-3.txt')
  await next(screen)
  claim('an origin that fails is not noticed', await said(screen, '3 of 3 regions show their copy'), await screen.text())
  await matches('v3,v3,v3', 'page-3.txt')
  await next(screen)
  claim('it is well again', await said(screen, 'origin-1 has recovered'), await screen.text())
  const statuses = await Promise.all(edges.map(async ({ url }) => (await fetch(`${url}/page-3.txt`)).headers.get('cache-status')))
  claim('and every region has a fresh copy', statuses.every(status => status.includes('; hit')), statuses.join('\n'))

  await screen.press('Deploy a fix')
  claim('by clicks: a fix is not seen', await said(screen, 'v4 is deployed') && await heads() === 'v3,v3,v3', await screen.text())
  await screen.press('Purge the page')
  claim('until the purge', await twice(screen, 'purged in') && await purged(), await screen.text())
  await matches('v4,v4,v4', 'page-3.txt')
  claim('the verdict stays', await eventually(async () => await note(screen, 'Verdict') === 'no old page after a purge'), await screen.text())
}

async function orders (place) {
  const { claim, cluster, read } = place
  const count = async () => (await json(`${cluster.origins[0].url}/v1/orders`)).count
  const screen = await enter(place, 'lab/orders')
  await next(screen) // it ends an experiment that is still running
  claim('the book is open', await said(screen, 'the order book is open', STARTS), await screen.text())
  const before = await count()
  await screen.press('with an idempotency key')
  claim('with a key there is one order', await said(screen, '1 order\nthe client gets') && await count() === before + 1, await screen.text())
  await screen.press('without a key')
  claim('without one there are two', await said(screen, '2 orders instead of 1') && await count() === before + 3, await screen.text())
  const lost = await screen.see("[...document.querySelectorAll('.arrow.back.stopped')].filter(one => one.offsetWidth > 20).length")
  claim('both lost replies are drawn', lost === 2, lost)
  claim('the duplicate is marked as a failure', await screen.becomes("document.querySelector('.notes .fail')?.innerText.startsWith('2 orders')"), await screen.text())
  await screen.press('with the same key')
  claim('another order with the same key is refused', await said(screen, '422 idempotency_mismatch') && await count() === before + 3, await screen.text())
  claim('the verdict: once', await eventually(async () => await note(screen, 'Verdict') === 'with a key: once'), await screen.text())

  // Again by digits, while the origin is killed: it comes back with its book.
  process.kill(read().origins[0].pid, 'SIGKILL')
  await digit(screen, 2)
  claim('by a digit, and with a killed origin: one order', await twice(screen, '1 order\nthe client gets', RETURNS), await screen.text())
  claim('as its book says', await count() === before + 4, await count())
  await digit(screen, 1)
  claim('two without a key', await twice(screen, '2 orders instead of 1') && await count() === before + 6, await screen.text())
  await digit(screen, 3)
  claim('none for another order', await twice(screen, '422 idempotency_mismatch') && await count() === before + 6, await screen.text())
  claim('the verdict is still: once', await eventually(async () => await note(screen, 'Verdict') === 'with a key: once'), await screen.text())
}

// Two browsers, with an experiment that needs no cluster of its own.
async function tabs (place) {
  const { claim } = place
  const first = await enter(place, 'lab/orders')
  await first.becomes("document.querySelector('.steps button')")
  if (!await first.see("document.querySelector('.record .say') !== null")) await next(first)
  await said(first, 'the order book is open')
  const second = await enter(place, 'lab/copies')
  const openTab = name => first.see(`document.querySelector('.chapters [href="#lab/${name}"]').click(); 0`)
  await second.becomes("document.querySelector('.steps button')")
  claim('a running experiment can be started again', await first.press('Start again'), await first.text())
  claim('a second browser follows to the experiment', await said(second, 'the order book is open'), await second.text())
  const { id } = await readLab(place)
  await first.press('with an idempotency key')
  claim('and to its steps', await said(second, '1 order\nthe client gets'), await second.text())

  await openTab('breaker')
  claim('another tab names the running experiment', await said(first, 'Idempotency is still running'), await first.text())
  await openTab('orders')
  claim('its own tab shows it again', await said(first, '1 order\nthe client gets'), await first.text())
  await first.go('lab')
  claim('and so does the link to the lab', await first.becomes("location.hash === '#lab/orders'") && await said(first, '1 order\nthe client gets'), await first.text())
  claim('without a new start', (await readLab(place)).id === id)

  claim('it can be ended', await first.press('End the experiment') && await eventually(async () => !(await readLab(place)).running), await first.text())
  claim('in both browsers', await second.becomes("/^1\\s*Start again$/.test(document.querySelector('.steps').innerText)"), await second.text())
}

const WIRE = "document.querySelector('.wire').textContent"
const asking = screen => screen.becomes("document.querySelector('.waits .miss').getAttribute('d').length > 100", STARTS)

async function sick (place) {
  const { claim, cluster } = place
  const screen = await enter(place, 'lab/breaker')
  await next(screen)
  claim('clients ask', await asking(screen), await screen.text())
  await screen.resize(390, 844)
  const isLegible = "Math.min(...[...document.querySelectorAll('.waits text')].map(one => one.getBoundingClientRect().height)) >= 12"
  claim('in a window that shrinks to 390 px, the labels keep their size', await screen.becomes(isLegible), await screen.text())
  await screen.resize(1440, 900)
  const { edges: [edge], origins: [origin] } = await stage(place)
  const breaker = async () => (await json(`${edge.admin}/v1/origins/origin-1/breaker`)).phase
  const opens = async text => {
    const isOpen = await screen.becomes("document.querySelector('.blade.open, .blade.half-open')", SLOW)
    claim(text, isOpen && await eventually(async () => ['open', 'half-open'].includes(await breaker())), `${await breaker()}\n${await screen.text()}`)
    const { status } = await fetch(`${edge.url}/?${Math.random()}`)
    claim('then clients get an error at once, or a page of a trial', [200, 503].includes(status), status)
  }
  const closes = async () => claim('and closes again, as the edge says', await screen.becomes("document.querySelector('.blade.closed')", SLOW) &&
    await eventually(async () => await breaker() === 'closed', SLOW), await screen.text())
  await digit(screen, 1)
  await opens('the breaker opens, as the edge says')
  claim('and the notes say so', await eventually(async () => /^(\d|at once)/.test(await note(screen, 'Fails: opens in'))), await screen.text())
  const { phase } = await json(`${cluster.edges[0].admin}/v1/origins/origin-1/breaker`)
  const { faults } = await json(`${cluster.origins[0].admin}/v1/faults`)
  claim('visitors of the cluster notice nothing', phase === 'closed' && faults.length === 0, `${phase} ${JSON.stringify(faults)}`)
  await next(screen)
  await closes()
  await screen.press('It takes 8 s')
  await opens('a slow origin opens it, too')
  // The origin is killed, and comes back without its fault.
  process.kill((await stage(place)).origins[0].pid, 'SIGKILL')
  claim('a killed origin is fine again, which the page says by itself', await screen.becomes(`/is fine/.test(${WIRE})`, RETURNS), await screen.see(WIRE))
  const left = await json(`${origin.admin}/v1/faults`)
  claim('as the origin says', left.faults.length === 0, JSON.stringify(left))
  await closes()
}

// Retries without a limit, chosen by the keyboard.
async function storm (place) {
  const { claim } = place
  const screen = await enter(place, 'lab/breaker')
  await screen.see("document.querySelector('.choice input[value=breaker]').focus(); document.querySelector('.choice input[value=breaker]').checked = true; 0")
  await screen.key('ArrowLeft') // before the first one is the last one
  claim('the storm is chosen', await screen.becomes("document.querySelector('.choice input:checked').value === 'storm'"), await screen.text())
  claim('clients ask', await screen.becomes(`fetch('/v1/lab', { headers: { authorization: 'Bearer ' + sessionStorage.getItem('meridian-key') } }).then(one => one.json()).then(({ variant, steps }) => variant === 'storm' && steps.length > 0)`, STARTS) && await asking(screen), await screen.text())
  const { edges: [edge] } = await stage(place)
  const counts = async () => (await json(`${edge.admin}/v1/status`)).origins[0]
  await digit(screen, 1)
  const before = await counts()
  const times = async () => parseFloat(await note(screen, 'Fails: origin gets'))
  claim('the origin gets each request several times', await eventually(async () => await times() >= 3, SLOW), await screen.text())
  let after, share // `before` may be from before the fault, so the share only approaches its final value
  const isStorm = await eventually(async () => {
    after = await counts()
    share = (after.attempts - before.attempts) / (after.requests - before.requests)
    return share > 2.5
  })
  claim('as the edge says', isStorm, `${share}: ${JSON.stringify([before, after])}`)
  claim('and no breaker helps', await eventually(async () => await note(screen, 'Fails: opens in') === 'never'), await screen.text())
  await digit(screen, 2)
  claim('until it is fine again', await screen.becomes(`/is fine/.test(${WIRE})`), await screen.see(WIRE))
}

// What an experiment broke is healed if no page shows it any more.
async function left (place) {
  const { claim, cluster, base, link } = place
  const { id } = await readLab(place) ?? {}
  const authorization = `Bearer ${new URL(link).hash.slice(1)}`
  if (id) await fetch(`${base}/v1/lab/${id}`, { method: 'DELETE', headers: { authorization } })
  const screen = await enter(place, 'lab')
  const cut = async () => (await json(`${cluster.net}/v1/cuts`)).links > 0
  await screen.press(id ? 'Start again' : 'Answers (AP)')
  await said(screen, 'v1 is everywhere', STARTS)
  await screen.press('Cut ')
  await said(screen, 'all links are cut')
  for (const [number, text] of [[2, 'write v2'], [4, 'write v3']]) {
    await digit(screen, number)
    claim(`each side of the cut takes a value: ${text}`, await said(screen, text), await screen.text())
  }
  claim('every page says what is cut', await screen.becomes("/cut off/.test(document.querySelector('.notice').innerText)") && await cut(), await screen.text())
  await screen.go('map')
  claim('it is healed once no page shows it', await screen.becomes("!/cut off/.test(document.querySelector('.notice').innerText)", SLOW) && !await cut(), await screen.text())
  const { faults } = await json(`${cluster.origins[0].admin}/v1/faults`)
  claim('no fault is left', faults.length === 0, JSON.stringify(faults))
  await agree(place, '404,404,404') // so no conflict is left either
}

export const LAB = [
  ['lab: cut off, refuses', refuses],
  ['lab: sick origin', sick],
  ['lab: retry storm', storm],
  ['lab: cache busting', copies],
  ['lab: idempotency', orders],
  ['lab: tabs and browsers', tabs]
]

// Before a cluster whose replicas answer for themselves.
export const AVAILABLE = [
  ['lab: cut off, answers', accepts],
  ['lab: left', left]
]
