// The pages of the console, as a browser shows them.

import fs from 'node:fs'
import path from 'node:path'
import { fileURLToPath } from 'node:url'
import { parseArgs } from 'node:util'

import { Failed, bounded } from '../cache-tests/processes.mjs'
import { Stage } from '../clients/cdn.mjs'
import { Chromium } from '../clients/chromium.mjs'
import { Report } from '../clients/report.mjs'
import { CLUSTER, conflicts } from './cluster.mjs'
import { DASHBOARD, DASHBOARD_STATES } from './dashboard.mjs'
import { checkRealHealth } from './health.mjs'
import { INPUT_STATES } from './input.mjs'
import { AVAILABLE, LAB } from './lab.mjs'
import { startFromInit, startTwoEdges } from './layouts.mjs'
import { checkVisitorLoads } from './loads.mjs'
import { OUTAGE_STATES, checkRealOutage } from './outage.mjs'
import { objects, pictures, retakeReadme } from './pictures.mjs'
import { checkTokens } from './remote.mjs'
import { SITES } from './sites.mjs'
import { STATES } from './states.mjs'
import { TASKS, checkFirstSite } from './tasks.mjs'
import { TRAFFIC_STATES, checkRealTraffic } from './traffic.mjs'

const LIMIT = 900_000 // milliseconds for all of it, which takes some minutes on two busy cores

const NEED_WINDOWS = ['eight tabs', 'visitors of load'] // only in a window does one tab hide another, or an icon load

// Without a GPU, 60 frames a second keep a core busy. Animations still run, with two.
const FEWER_FRAMES = `{
  const request = requestAnimationFrame, delay = setTimeout
  window.requestAnimationFrame = draw => delay(() => request(draw), 500)
}`

const { values: options } = parseArgs({
  options: { meridian: { type: 'string' }, only: { type: 'string', default: '' }, pictures: { type: 'string' }, readme: { type: 'string' } }
})

// A cluster in three regions, and the link to its console that `up` prints.
async function start (stage, ...more) {
  const settings = fileURLToPath(new URL('control.toml', import.meta.url))
  const { cdn, folder, cluster } = await stage.up(undefined, ['--regions', 'iad,fra,nrt', '--control-settings', settings, ...more])
  const [link] = await cdn.until('printing the link of the console', async () => /http:\S+\/#[\w-]+/.exec(cdn.said))
  const token = fs.readFileSync(cluster.token_file, 'utf8').trim()
  const read = () => JSON.parse(fs.readFileSync(path.join(folder, 'cluster.json'), 'utf8'))
  return { link, base: new URL(link).origin, cluster, folder, read, headers: { authorization: `Bearer ${token}` } }
}

await bounded(LIMIT, async () => {
  // The same engine without windows, which cost several times as much as the pages in them.
  const shell = new Chromium([], [], 'chromium-headless-shell')
  let [broken, ran] = [0, 0]
  const summary = [] // CI may keep only the end of the output
  const carryOut = async (name, check) => {
    if (!name.includes(options.only)) return
    const report = new Report()
    const begin = Date.now()
    const tabs = [] // open ones cost processor time in all later checks, and keep an experiment alive
    const chromium = NEED_WINDOWS.includes(name) ? new Chromium() : shell
    const browser = {
      tab: async context => {
        const tab = await chromium.tab(context)
        tabs.push(tab)
        await tab.send('Page.addScriptToEvaluateOnNewDocument', { source: FEWER_FRAMES })
        return tab
      }
    }
    await check(report.claim, browser).catch(error => report.claim('the check comes to its end', false, error.stack))
    await Promise.allSettled(tabs.map(tab => tab.close())) // one may have ended by itself
    if (chromium !== shell) await chromium.end()
    console.log(`${name} (${((Date.now() - begin) / 1000).toFixed(1)} s):\n${report.lines.join('\n')}`)
    broken += report.broken
    summary.push(...report.lines.filter(line => line.startsWith('    BROKEN')).map(line => `${name}: ${line.trim()}`))
    ran++
  }
  const states = async () => {
    for (const [name, check] of [...STATES, ...TRAFFIC_STATES, ...DASHBOARD_STATES, ...OUTAGE_STATES, ...INPUT_STATES]) await carryOut(name, (claim, chromium) => check({ chromium, claim }))
    await started
    await carryOut('visitors of load', (claim, chromium) => checkVisitorLoads({ chromium, claim }))
    await carryOut('real requests', (claim, chromium) => checkRealTraffic({ chromium, claim, meridian: options.meridian }))
    await carryOut('outage: a real cluster', (claim, chromium) => checkRealOutage({ chromium, claim, meridian: options.meridian }))
    await carryOut('health: a real cluster', (claim, chromium) => checkRealHealth({ chromium, claim, meridian: options.meridian }))
  }
  let started = Promise.resolve() // one after the other: `up` gives up on a node that takes too long
  const cluster = async (checks, ...size) => {
    const wanted = checks.filter(([name]) => name.includes(options.only))
    if (wanted.length === 0) return
    const stage = new Stage(options.meridian)
    const up = await (started = started.then(() => start(stage, ...size)))
    for (const [name, check] of wanted) await carryOut(name, (claim, chromium) => check({ chromium, claim, meridian: options.meridian, ...up }))
    await stage.end()
  }
  const layout = async (prefix, startLayout, checks) => {
    if (!checks.some(([name]) => `${prefix}: ${name}`.includes(options.only))) return
    const place = await (started = started.then(() => startLayout(options.meridian)))
    for (const [name, check] of checks) await carryOut(`${prefix}: ${name}`, (claim, chromium) => check({ chromium, claim, ...place }))
    await place.end()
  }
  if (options.pictures || options.readme) {
    const stage = new Stage(options.meridian)
    const up = await start(stage, '--replicas', '3', ...await objects(options.meridian))
    const take = options.readme ? retakeReadme : pictures
    await take({ chromium: new Chromium(), meridian: options.meridian, into: options.pictures, log: options.readme, ...up })
    await stage.end()
    return 0
  }
  await Promise.all([ // much of their time they wait
    states(),
    cluster([...LAB, ...CLUSTER]),
    cluster([['two values', conflicts], ...AVAILABLE], '--consistency', 'ap')
      .then(() => cluster([...SITES, ...DASHBOARD, ['remote: tokens', checkTokens]], '--replicas', '1')),
    layout('two edges', startTwoEdges, TASKS).then(() => layout('init', startFromInit, [['the first site', checkFirstSite], ...TASKS]))
  ])
  if (ran === 0) throw new Failed('nothing to check')
  if (broken > 0) console.log(`FAILED: ${broken} claims are false\n${summary.join('\n')}`)
  return broken > 0 ? 1 : 0
})
