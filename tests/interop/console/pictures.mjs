// Pictures of each page of a cluster under load: for people to look at, and those of the README.

import { execFileSync } from 'node:child_process'
import fs from 'node:fs'
import path from 'node:path'
import { fileURLToPath, pathToFileURL } from 'node:url'

import { run } from '../clients/cdn.mjs'
import { Failed, Process, temporaryFolder } from '../cache-tests/processes.mjs'
import { Screen } from './screen.mjs'
import { PAGES } from './states.mjs'

const VIEWS = [
  { name: 'laptop', width: 1440, height: 900 },
  { name: 'phone', width: 390, height: 844, scale: 2 },
  { name: 'projector', width: 1920, height: 1080 },
  { name: 'dark', width: 1440, height: 900, dark: true }
]
const MANUAL = fileURLToPath(new URL('../../../deploy/manual', import.meta.url))
const IS_HEALTHY = String.raw`/All systems operational[^]*3 \/ 3\s+replicas up/.test(document.body.innerText)`
const MINUTE = 62_000 // milliseconds until each region has one

// Options of `up` for more pages than the sample site has, so that some requests reach the origin.
export async function objects (meridian) {
  const file = path.join(temporaryFolder(), 'objects.csv')
  await run([meridian, 'load', 'objects', file, '--objects', '20000', '--sizes', 'lognormal:median=4KiB,p99=40KiB'])
  return ['--trace', file]
}

async function startLoad (meridian, folder) {
  const load = new Process('meridian load', [meridian, 'load', '--dir', folder, '--objects', '20000', '--alpha', '1.2',
    '--requests', '100000', '--rate', '220', '--regions', 'iad=4,fra=5,nrt=3'])
  await new Promise(resolve => setTimeout(resolve, MINUTE))
  return load
}

// A new tab has not heard from every replica yet.
async function openHealthy (chromium, link, view) {
  const screen = await Screen.open(chromium, link, view)
  if (!await screen.becomes(IS_HEALTHY, MINUTE)) throw new Failed(`the cluster is not healthy:\n${await screen.text()}`)
  return screen
}

async function showPage (screen, page) {
  await screen.go(page)
  await new Promise(resolve => setTimeout(resolve, 2500)) // dots are on their way
}

export async function pictures ({ chromium, meridian, folder, into, link }) {
  fs.mkdirSync(into, { recursive: true })
  const load = await startLoad(meridian, folder)
  await Promise.all(VIEWS.map(async ({ name, ...view }) => {
    const screen = await openHealthy(chromium, link, view)
    for (const page of PAGES) {
      await showPage(screen, page)
      await screen.picture(path.join(into, `${page}-${name}.png`))
    }
  }))
  await load.end()
}

// Replaces the two pictures in the manual. `log` is the access log that the README plans for.
export async function retakeReadme ({ chromium, meridian, folder, link, log }) {
  // The report shows the path of its log.
  const cwd = temporaryFolder()
  fs.copyFileSync(log, path.join(cwd, 'access.log'))
  execFileSync(path.resolve(meridian), ['load', 'plan', 'access.log', '--ttl', '10m', '--report', 'plan.html'], { cwd })
  const plan = await Screen.open(chromium, pathToFileURL(path.join(cwd, 'plan.html')).href, { width: 1184, height: 796 })
  await plan.see("document.documentElement.style.overflow = 'hidden'")
  await plan.picture(path.join(MANUAL, 'report.webp'), { quality: 80 })

  const load = await startLoad(meridian, folder)
  const screen = await openHealthy(chromium, link, {})
  await showPage(screen, 'map')
  await screen.picture(path.join(MANUAL, 'map.webp'), { quality: 80 })
  if (!await screen.see(IS_HEALTHY)) throw new Failed('the picture shows a problem: take it again')
  await load.end()
}
