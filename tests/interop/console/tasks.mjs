// What a user does on any cluster of `layouts.mjs`. The checks run in order: the first needs an empty cache.

import { becomesTrue } from '../../scripts/support.mjs'
import { enter, visitPages } from './cluster.mjs'
import { KEPT, PRIVATE } from './layouts.mjs'
import { createUser } from './sites.mjs'

async function openPage (place, page) {
  const screen = await enter(place, page)
  const answer = isConfirmed => screen.see(`window.questions = []; window.confirm = text => questions.push(text) && ${isConfirmed}; 0`)
  const wasAsked = text => screen.becomes(`questions.length === 1 && questions[0].includes(${JSON.stringify(text)})`)
  return { screen, answer, wasAsked, ...createUser(screen, place.claim) }
}

async function checkLoad (place) {
  const { screen, type, press, sees } = await openPage(place, 'load')
  await sees('visitors are the default', 'meridian load --visitors 20')
  await press('Known URLs')
  await press('Start')
  await sees('without cached URLs, the advice needs no flag', 'send visitors instead', '.stage')
  await press('Visitors')
  await type('[name=host]', 'http://shop.example/')
  await press('Start')
  await sees('a URL is refused as the host', 'a name such as shop.example', '.guide')
  await screen.see("document.querySelector('[name=host]').value = ''; 0")
  await type('[name=seconds]', '600')
  await press('Start')
  place.claim('visitors also request what cannot be cached', await becomesTrue('a private page is requested', () => PRIVATE.some(page => place.requested.has(page))), await screen.text())
  await press('Stop')
  await sees('the result names them', 'visitors, stopped early', '.stage h2')
  place.claim('none of their requests fails', /Errors\s+none/.test(await screen.text()), await screen.text())
  await press('Known URLs')
  await type('[name=requests]', '50')
  await press('Start')
  await sees('a test of cached URLs says so', 'URLs that the edges have cached', '.stage')
  await sees('and has a result', '50 requests for', '.stage h2')
}

async function checkPages (place) {
  await visitPages(place, {
    map: 'Tokyo', sites: '1 site', traffic: 'Live requests', edges: 'fra-2', origins: 'Breaker closed', outage: 'survive', purges: 'Soft purge', control: '1 of 1 replica', load: '50 requests', lab: 'Start'
  })
  const { press, sees } = await openPage(place, 'map')
  await press('Request a new page')
  await sees('a new page comes from the origin', 'From the origin: ')
  await press('Request it again')
  await sees('and then from the cache', 'From the cache: ')
}

async function checkExplain (place) {
  const { claim, visit } = place
  const { screen, type, press, sees } = await openPage(place, 'edges')
  const explain = async url => {
    await type('[name=url]', url)
    await press('Explain')
  }
  for (const page of ['/', '/varies']) await visit(page)
  await explain('/varies')
  await sees('the reason is in the words of the command', 'ago: it has Vary: *', '.answers')
  await sees('also for an outage', 'In an outage: fails. The response was not cached: it has Vary: *', '.answers')
  claim('and its code is not shown', !(await screen.text()).includes('vary-any'), await screen.text())
  await explain('/')
  await sees('a cached page is fresh', 'fresh for', '.answers')
  claim('and is not called purged', !/purged/i.test(await screen.text()), await screen.text())
  await explain('http://[')
  await sees('an invalid URL is refused', '✕', '.told')
  claim('and the old answer goes', await screen.see("!document.querySelector('.answer')"), await screen.text())
  await type('[name=url]', '/')
  claim('the error goes with the input', !(await screen.text()).includes('✕'), await screen.text())
}

async function checkOutage (place) {
  const { claim, visit } = place
  for (const page of [...KEPT, ...PRIVATE]) await visit(page)
  const { screen, type, press, sees } = await openPage(place, 'outage')
  const list = name => screen.see(`[...document.querySelectorAll('.page-list.${name} a')].map(link => link.innerText)`)
  const hasAll = (urls, pages) => pages.every(page => urls.some(url => url.endsWith(page)))
  await sees('the report has a headline', 'survive an origin outage', 'h1')
  const [surviving, failing] = [await list('surviving'), await list('failing')]
  claim('all pages that survive are listed', hasAll(surviving, KEPT), await screen.text())
  claim('and all that fail', hasAll(failing, PRIVATE), await screen.text())
  const links = await screen.see("[...document.querySelectorAll('.columns a')].map(link => link.innerText)")
  claim('each of them once', failing.every(url => links.filter(link => link === url).length === 1), links.join('\n'))
  claim('on the first screen', await screen.see("document.querySelector('.page-list.failing a').getBoundingClientRect().bottom < innerHeight"))
  await sees('the lists add up to the headline', `${surviving.length} of ${surviving.length + failing.length} pages`, 'h1')
  for (const [url, verdict] of [[KEPT[0], 'served'], [PRIVATE[0], 'fails. The response was not cached: it has no-store in Cache-Control'], ['/unvisited', 'fails. The URL is not cached']]) {
    await type('[name=url]', url)
    await press('Check this URL')
    await sees(`${url} is checked alone`, verdict, '.verdicts')
  }
}

async function checkPurgeAll (place) {
  const { claim, edges } = place
  const { screen, answer, wasAsked, type, press, sees } = await openPage(place, 'purges')
  for (const [kind, text] of [['Prefix', '/'], ['Prefix', 'https://shop.example/'], ['URL', '/*'], ['Host', 'shop.example']]) {
    await press(kind)
    await type('[name=what]', text)
    await answer(false)
    await screen.see("document.querySelector('.guide .next').click(); 0")
    claim(`a purge of the ${kind} ${text} asks first`, await wasAsked('Purge the whole site'), await screen.text())
  }
  await press('All')
  await answer(false)
  await press('Purge')
  claim('Purge All asks first', await wasAsked('Purge everything'), await screen.text())
  await sees('and can be declined', 'Nothing was purged')
  await screen.go('edges')
  await type('[name=url]', KEPT[0])
  await press('Explain')
  await sees('the cache is then intact', 'from the cache', '.answers')
  await screen.go('purges')
  await press('All')
  await answer(true)
  await press('Purge')
  await sees('a confirmed purge is applied', `Applied by ${edges} of ${edges} edges`)
  await screen.go(`edges//${encodeURIComponent(KEPT[0])}`)
  await sees('and Explain names it', 'purged by all', '.answers')
}

async function checkDrains (place) {
  const { claim, command } = place
  const { screen, answer, wasAsked, press, sees } = await openPage(place, 'edges')
  const areDrained = names => becomesTrue(`${names} are drained`, async () => {
    const { nodes } = JSON.parse(await command('node', 'list', '--json'))
    return nodes.filter(({ state }) => state === 'drained').map(({ name }) => name).join() === names
  })
  const pressInRow = async label => {
    const selector = `[aria-label="${label}"]:not([aria-busy])`
    if (!await screen.becomes(`document.querySelector('${selector}').click(); true`)) throw new Error(`cannot press ${label}:\n${await screen.text()}`)
  }
  const frankfurt = '.region[aria-label=Frankfurt]'
  await answer(false)
  for (const name of ['fra-1', 'fra-2']) {
    await screen.go('edges')
    await pressInRow(`Drain: ${name}`)
    claim(`${name} alone is drained`, await areDrained(name))
    await screen.go('map')
    await sees('the map counts it', '1 of 2 edges drained', frankfurt)
    await sees('and keeps the request rate', 'requests/s', frankfurt)
    await press('Frankfurt')
    await press(`Undrain ${name}`)
    claim('the map undrains it', await areDrained('') && await screen.becomes(`!document.querySelector('${frankfurt}').innerText.includes('drained')`), await screen.text())
  }
  await press('Frankfurt')
  await press('Drain: no new clients')
  await sees('a whole region is drained', 'drained: no new clients', frankfurt)
  await sees('with its request rate', 'requests/s', frankfurt)
  await press('Tokyo')
  await press('Drain: no new clients')
  claim('only the last region needs a confirmation', await wasAsked('no edge is left'), await screen.see('questions'))
  claim('without which it stays active', await areDrained('fra-1,fra-2'))
  await answer(true)
  await press('Tokyo')
  await press('Drain: no new clients')
  await sees('and with which it is drained', 'drained: no new clients', '.region[aria-label=Tokyo]')
  await screen.go('edges')
  for (const name of ['fra-2', 'nrt-1']) await pressInRow(`Undrain region: ${name}`)
  claim('the row of an edge undrains its region', await areDrained(''))
}

// A cluster from `init` has no site at first.
export async function checkFirstSite (place) {
  const { claim, origin, visit, edges } = place
  const { edit, press, sees } = await openPage(place, 'sites/shop')
  await edit(() => `hosts = ["shop.example"]\norigin = "${origin.url}"\n[[rule]]\nwhen.path = ["/key"]\nrequest_set = ["X-Key: hidden"]`)
  await press('Save to all edges')
  await sees('the console finds the cluster and its tokens', `In use at ${edges} of ${edges} edges`)
  await edit(text => `${text}bypass = true`)
  await press('Save to all edges')
  await sees('it saves an edit', 'Revision 2')
  await sees('which the edges use', `In use at ${edges} of ${edges} edges`)
  claim('with the encrypted secret', (await visit('/key')).every(body => body === 'hidden'))
}

export const TASKS = [['load', checkLoad], ['pages', checkPages], ['explain', checkExplain], ['outage', checkOutage], ['purge all', checkPurgeAll], ['drains', checkDrains]]
