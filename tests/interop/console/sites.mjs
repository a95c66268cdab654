// The Sites page before a real cluster. MERIDIAN_PICTURES names a folder for screenshots of its states.

import fs from 'node:fs'
import http from 'node:http'
import path from 'node:path'

import { run } from '../clients/cdn.mjs'
import { enter } from './cluster.mjs'
import { MARKUP } from './fake-traffic.mjs'
import { troubles } from './states.mjs'

const SECRET = 'only-for-the-origin'
const REFUSE_ALL = '\n# Closed for repairs\n[[rule]]\nrespond = { status = 403 }\n'

// Holds the checks of the editor that opens after a rollback, and counts rollbacks.
const HOLD_CHECKS = `{
  const send = fetch, released = new Promise(resolve => { window.releaseChecks = resolve })
  window.rollbacks = 0
  window.fetch = async (url, options) => {
    if (url.endsWith('/rollback')) window.rollbacks++
    if (url.endsWith('/check') && window.rollbacks > 0) {
      window.isCheckHeld = true
      await released
    }
    return send(url, options)
  }
  0
}`

export async function listen (handler) {
  const server = http.createServer(handler)
  await new Promise(resolve => server.listen(0, '127.0.0.1', resolve))
  return { url: `http://127.0.0.1:${server.address().port}`, close: () => server.close().closeAllConnections() }
}

// What a user does on the page. A step that fails ends the check.
export function createUser (screen, claim) {
  const expect = async (name, expression) => {
    if (!await screen.becomes(expression)) throw new Error(`${name}:\n${await screen.text()}`)
  }
  const type = async (selector, text) => {
    await expect(selector, `{ const one = document.querySelector('${selector}'); one.focus(); one.select(); !one.readOnly }`)
    await screen.tab.send('Input.insertText', { text })
  }
  const read = async () => {
    await expect('the editor', "Boolean(document.querySelector('textarea'))")
    return screen.see("document.querySelector('textarea').value")
  }
  const sees = async (name, text, selector = 'main') => {
    await expect(name, `document.querySelector('${selector}').innerText.includes(${JSON.stringify(text)})`)
    claim(name, true)
  }
  const press = async text => {
    if (!await screen.press(text)) throw new Error(`cannot press ${text}:\n${await screen.text()}`)
  }
  const checkLayout = async name => {
    for (const width of [320, 390, 1440]) {
      await screen.resize(width, 900)
      await expect(`${name} fits ${width} px`, 'document.documentElement.scrollWidth <= innerWidth')
      const folder = process.env.MERIDIAN_PICTURES
      if (folder) await screen.picture(path.join(folder, `sites-${name}-${width}.png`), { captureBeyondViewport: true })
    }
  }
  return { type, read, sees, press, checkLayout, edit: async change => type('textarea', change(await read())) }
}

const echo = ({ url, headers }, response) => response.setHeader('cache-control', 'max-age=600').end(`${url} ${headers['x-key']}`)

// Runs `check` for the site `name`. By default, its origin answers with the URL and the key that it gets.
export const withSite = (name, check, respond = echo) => async place => {
  const { link, base, cluster, folder, meridian, claim } = place
  const origin = await listen(respond)
  const visit = (region, target) => new Promise((resolve, reject) => {
    http.get(cluster.edges.find(edge => edge.region === region).url + target, { headers: { host: `${name}.example` } },
      async response => resolve(`${response.statusCode} ${(await response.toArray()).join('')}`)).on('error', reject)
  })
  const call = (method, body, rest = '') => fetch(`${base}/v1/sites/${name}${rest}`,
    { method, body: JSON.stringify(body), headers: { authorization: `Bearer ${new URL(link).hash.slice(1)}` } })
  const command = async (...words) => {
    const { works, said } = await run([meridian, ...words, '--dir', folder])
    if (!works) throw new Error(said)
    return said
  }
  const screen = await enter(place)
  const open = async () => {
    await command('site', 'add', name, `${name}.example`, '--origin', origin.url)
    await screen.go(`sites/${name}`)
  }
  // The origin stays as long as its site, or the banner would report it to later checks.
  await check({ ...place, ...createUser(screen, claim), screen, origin, visit, call, command, open })
}

async function checkEditing ({ screen, claim, origin, visit, command, type, edit, read, sees, press, checkLayout }) {
  claim('other pages do not load its files', !screen.tab.log.requests.some(({ url }) => url.includes('/sites')))
  await screen.go('sites')
  for (const [name, text] of Object.entries({ name: 'shop', hosts: 'shop.example, www.shop.example', origin: origin.url })) await type(`[name=${name}]`, text)
  await checkLayout('list')
  await press('Continue')
  const draft = await read()
  await screen.go('sites')
  await sees('the draft of a new site is listed', 'this tab only', '.list')
  for (const [name, text] of Object.entries({ name: 'shop', hosts: 'other.example', origin: origin.url })) await type(`[name=${name}]`, text)
  await press('Continue')
  await sees('and cannot be added again', 'has an unsaved draft')
  await screen.go('sites/shop')
  claim('so its text stays', await read() === draft, await read())
  await edit(text => `${text}\n# ${MARKUP}\n[[rule]]\nrequest_set = ["X-Key: ${SECRET}"] # from the vault\nttl = "soon"\n`)
  await sees('an error has its line', 'Line 8', '.findings')
  claim('and prevents a save', await screen.see("document.querySelector('.next').ariaDisabled === 'true'"))
  await checkLayout('error')
  await edit(text => text.replace('soon', '1h'))
  await sees('the diff shows markup as text', MARKUP, '.diff')
  await press('Save to all edges')
  await sees('the edges use a new site', 'In use at 3 of 3 edges')
  const saved = await read()
  claim('comments return, and the secret does not', /X-Key: \(secret \w+\)"\] # from the vault/.test(saved) && saved.includes(MARKUP), saved)
  claim('nor is it among the comments', !(await command('config', 'get', 'site_comments/shop')).includes(SECRET))

  await edit(text => text.replace('\n\n', '\nquery = { drop = ["page"] }\n\n[[rule]]\nrequest_set = ["X-Other: 1"]\n\n'))
  await press('Start the trial')
  await sees('a trial runs', 'Running at 3 edges')
  for (const page of [1, 2]) await visit('fra', `/list?page=${page}`)
  await sees('and finds a wrong cache key', 'Do not apply this file')
  await press('Stop the trial')
  await sees('and stops', 'Ended at 3 edges')
  await checkLayout('trial')
  await press('Purge on save')
  await press('Save to all edges')
  await sees('a save can purge', 'Saved. Purged at 3 of 3 edges')
  claim('the origin still gets the secret', await visit('nrt', '/a') === `200 /a ${SECRET}`)

  await edit(text => text.replace(/X-Key: [^"]+/, 'X-Key: wrong').replace(/query = .*\n/, '$&stale_max = "1d"\n'))
  await press('Save to all edges')
  await sees('the history grows', 'Revision 3')
  await sees('and the edges follow', 'In use at 3 of 3 edges')
  claim('a secret can be replaced', await visit('nrt', '/b') === '200 /b wrong')
  await press('Revision 2')
  await sees('a rollback shows its diff first', '-stale_max', '.history')
  await checkLayout('history')
  await screen.see(HOLD_CHECKS)
  await press('Roll back to revision 2')
  await sees('it is applied', 'Rolled back to revision 2.')
  await sees('at all edges', 'In use at 3 of 3 edges')
  claim('and restores the secret', await visit('nrt', '/b') === `200 /b ${SECRET}`)
  await press('Revision 1')
  await screen.becomes('window.isCheckHeld')
  await press('Roll back to revision 1')
  claim('a rollback waits for a running check', await screen.see('window.rollbacks') === 1)
  await screen.see('window.confirm = () => true; 0')
  await press('Delete this site')
  await sees('another action says that it did nothing', 'still finishing')
  await screen.see('releaseChecks()')
  await sees('a rollback can go further', 'Rolled back to revision 1')
  await sees('and the refusal stays visible', 'still finishing', '.result')
  claim('and restores the comments of that revision', await read() === saved, await read())
  const complaints = await troubles(screen)
  claim('the browser complains about nothing', complaints.length === 0, complaints.join('\n'))
}

async function checkConflicts ({ screen, claim, base, open, call, command, edit, read, sees, press, checkLayout }) {
  await open()
  const old = await (await call('GET')).json()
  await edit(text => `${text}default_ttl = "7m"\n`)
  await screen.go('map')
  await screen.go('sites/blog')
  await sees('an edit survives a visit to another page', '+default_ttl', '.diff')
  await command('config', 'set', 'site/blog', 'stale_max=3h')
  await sees('a concurrent change is reported', 'Load the current version')
  await checkLayout('conflict')
  claim('and cannot be overwritten', (await call('PUT', { version: old.version, text: old.text })).status === 409)
  await press('Load the current version')
  await sees('the edit stays visible', '+default_ttl = "7m"', '.status .diff')
  claim('above the other change', (await read()).includes('stale_max = "3h"'), await read())

  await command('config', 'set', 'site/blog', 'origins=["no-such-origin"]', '--force')
  await sees('an edge that rejects a site is named', 'Rejected by fra-1')

  const { version } = await (await call('GET')).json()
  const racers = await Promise.all([1, 2, 3, 4].map(number => call('PUT', { version, text: `${old.text}default_ttl = "${number}m"` })))
  const statuses = racers.map(({ status }) => status).sort().join()
  claim('one of four simultaneous saves succeeds', statuses === '200,409,409,409', statuses)
  await sees('an unedited page follows', 'Revision 4')
  claim('reading needs the key', (await fetch(`${base}/v1/sites/blog`)).status === 401)
}

async function checkRefusals ({ screen, claim, open, origin, visit, command, edit, read, sees, press, checkLayout }) {
  const countErrors = () => screen.see("document.querySelectorAll('.findings .fail').length")
  const isBarred = () => screen.see("document.querySelector('.next').ariaDisabled === 'true'")
  await command('site', 'add', 'neighbour', 'neighbour.example', '--origin', origin.url)
  await open()
  const good = await read()
  await edit(() => good.replace(']', ''))
  await sees('a missing bracket is found in its own line', 'Line 2 is not valid TOML: a `[` lacks its `]`', '.findings')
  claim('and is one error', await countErrors() === 1, await screen.text())
  await edit(() => good.replace(/"http:.*"/, '"no-such-origin"'))
  await sees('an unknown origin fails the check', 'Line 3: no edge has the origin "no-such-origin"', '.findings')
  claim('and cannot be saved', await isBarred())
  await edit(() => good.replace('wiki.example', 'neighbour.example'))
  await sees('so does the host of another site', 'already belongs to site neighbour', '.findings')
  claim('which cannot be saved either', await isBarred())
  await checkLayout('refused')

  await command('site', 'remove', 'neighbour')
  await sees('the error goes with its cause', '+hosts = ["neighbour.example"]', '.side')
  await screen.see('window.confirm = () => false; 0')
  await press('Delete this site')
  claim('a deletion can be declined', (await command('site', 'list')).includes('wiki'))
  await screen.see('window.confirm = () => true; 0')
  await press('Delete this site')
  await sees('or confirmed', '✓ Site wiki is deleted.')
  claim('the list no longer has it', !await screen.see("document.querySelector('.list').innerText.includes('wiki')"), await screen.text())
  claim('nor have the edges', !(await visit('fra', '/a')).includes('/a undefined'))
  await checkLayout('deleted')
  await command('site', 'rollback', 'wiki')
  claim('a rollback restores it, as the page has said', await visit('fra', '/a') === '200 /a undefined')
}

async function checkLongValue ({ screen, command, press, sees }) {
  const put = end => command('config', 'put', 'notes/long', JSON.stringify(`${'a long value, '.repeat(8)}${end}`))
  await put('old end')
  await screen.go('control')
  await press('a long value')
  await sees('a value opens', 'old end', '.registers')
  await put('new end')
  await sees('and follows a change of its end', 'new end', '.registers')
}

async function checkSiteOfUp ({ screen, claim, visit, type, edit, sees, press }) {
  await screen.go('sites/default')
  await sees('the site of up says so', 'from the options of meridian up')
  await edit(text => `${text}\n[[rule]]\nredirects_file = "redirects.txt"\n`)
  await sees('it cannot name a file', 'names a file', '.findings')
  await edit(text => text.replace(/redirects_file.*/, 'respond = { status = 200, body = "${HOME}" }'))
  await sees('or a variable', 'no environment variables', '.findings')
  await edit(text => text.replace('{HOME}', '$${HOME}'))
  await type('[name=stages]', 'fra')
  await press('Roll out')
  await sees('it can be rolled out', '● fra')
  await press('Abort')
  await press('Save to all edges')
  await sees('its first change is the second revision', 'Revision 2')
  await sees('and to the edges', 'In use at 3 of 3 edges')
  claim('which send the text as it is', await visit('iad', '/') === '200 ${HOME}')
}

// Its origin fails while `state.isDown` is set.
const checkOutage = state => async ({ screen, claim, open, visit, command, edit, sees, press, checkLayout }) => {
  const answer = isConfirmed => screen.see(`window.questions = []; window.confirm = text => questions.push(text) && ${isConfirmed}; 0`)
  await open()
  await edit(text => `${text}\n[[rule]]\nbrowser_ttl = "1m"\n`)
  await press('Save to all edges')
  await sees('a rule is saved', 'Revision 2')
  await sees('and in use', 'In use at 3 of 3 edges')
  const page = await visit('fra', '/page')
  state.isDown = true
  await visit('fra', '/other')
  await answer(false)
  await press('Revision 1')
  await press('Roll back to revision 1')
  await sees('its rollback needs no confirmation', 'Rolled back to revision 1')
  await sees('reaches the edges', 'In use at 3 of 3 edges')
  claim('and keeps the page', await visit('fra', '/page') === page)

  await edit(text => `${text}\n[[rule]]\nrequest_set = ["X-Key: 1"]\n`)
  await press('Save to all edges')
  await sees('a save that purges the site can be declined', 'not confirmed: the origin of site down is down')
  claim('which keeps the page', await visit('fra', '/page') === page && await screen.see('questions.length') === 1)
  await checkLayout('declined')
  await answer(true)
  await press('Save to all edges')
  await sees('or confirmed', 'Revision 4')
  await command('site', 'remove', 'down', '--force') // later checks expect no failing origin
}

const withOutage = state => withSite('down', checkOutage(state), (request, response) => state.isDown ? response.writeHead(503).end() : echo(request, response))

async function checkFileHome ({ screen, claim, cluster, folder, command, edit, sees, checkLayout }) {
  const file = path.join(folder, 'nodes', `${cluster.edges[0].name}.toml`), before = fs.readFileSync(file, 'utf8')
  fs.writeFileSync(file, `${before}\n[[site]]\nname = "filed"\nhosts = ["filed.example"]\norigins = ["origin-1"]\n`)
  await command('reload')
  await screen.go('sites/filed')
  await sees('a site in a file names that file', file)
  await edit(text => `${text}default_ttl = "7m"\n`)
  await sees('an edit is checked', '+default_ttl', '.diff')
  claim('but cannot be saved or rolled out', await screen.see("document.querySelector('.next').ariaDisabled === 'true' && !document.querySelector('[name=stages]')"))
  await checkLayout('file')
  fs.writeFileSync(file, before)
  await command('reload')
}

async function checkRollouts ({ screen, claim, open, visit, type, edit, read, sees, press, checkLayout }) {
  const start = async stages => {
    await type('[name=stages]', stages)
    await press('Roll out')
  }
  await open()
  await edit(text => text + REFUSE_ALL)
  await start('nowhere')
  await sees('an unknown region is refused', 'nowhere')
  await start('nrt, fra')
  await sees('a rollout starts', '● nrt')
  await press('Abort')
  await sees('and can be aborted', 'Last rollout: aborted')
  claim('which keeps the edit', (await read()).includes(REFUSE_ALL), await read())

  await start('nrt, fra')
  await sees('it starts again', '● nrt')
  const refusing = new Set()
  let isOver = false
  const sendRequests = max => Promise.all(['nrt', 'fra', 'iad'].map(async region => {
    for (let sent = 0; sent < max && !isOver; sent++) if ((await visit(region, '/')).startsWith('403')) refusing.add(region)
  }))
  // A stage needs 200 requests, which take long on a busy machine.
  await Promise.all([60, 60, 60, 60].map(sendRequests))
  const load = sendRequests(Infinity)
  await sees('errors roll it back', 'Last rollout: rolled back').finally(() => { isOver = true })
  await load
  claim('after only the first region saw them', [...refusing].join() === 'nrt', [...refusing].join())
  await checkLayout('rolled-back')

  await edit(text => text.replace('403', '200, body = "new"'))
  await start('nrt, fra')
  for (const stage of ['nrt', 'fra', 'rest']) {
    await sees(`the stage ${stage} runs`, `● ${stage}`)
    if (stage === 'fra') await checkLayout('rollout')
    await press('Promote')
  }
  await sees('the end adds a revision', 'Revision 2')
  await sees('which all edges use', 'In use at 3 of 3 edges')
  await sees('and leaves no edit', 'No changes.')
  claim('with its comment', (await read()).includes('# Closed for repairs') && await visit('iad', '/') === '200 new', await screen.text())
}

export const SITES = [
  ['sites: editing', withSite('shop', checkEditing)],
  ['sites: conflicts', withSite('blog', checkConflicts)],
  ['sites: refusals and deletion', withSite('wiki', checkRefusals)],
  ['control: a long value', withSite('none', checkLongValue)],
  ['sites: of up', withSite('default', checkSiteOfUp)],
  ['sites: in a file', withSite('filed', checkFileHome)],
  ['sites: rollouts', withSite('news', checkRollouts)],
  ['sites: in an outage', withOutage({ isDown: false })]
]
