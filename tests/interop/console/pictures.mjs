// Pictures of each page of a cluster under load: for people to look at, and the one of the README.

import fs from 'node:fs'
import path from 'node:path'

import { run } from '../clients/cdn.mjs'
import { Process, temporaryFolder } from '../cache-tests/processes.mjs'
import { Screen } from './screen.mjs'
import { PAGES } from './states.mjs'

const VIEWS = [
  { name: 'laptop', width: 1440, height: 900 },
  { name: 'phone', width: 390, height: 844, scale: 2 },
  { name: 'projector', width: 1920, height: 1080 },
  { name: 'dark', width: 1440, height: 900, dark: true }
]
const MINUTE = 62_000 // milliseconds until each region has one

// Options of `up` for more pages than the sample site has, so that some requests reach the origin.
export async function objects (meridian) {
  const file = path.join(temporaryFolder(), 'objects.csv')
  await run([meridian, 'load', 'objects', file, '--objects', '20000', '--sizes', 'lognormal:median=4KiB,p99=40KiB'])
  return ['--trace', file]
}

export async function pictures ({ chromium, meridian, folder, into, link }) {
  fs.mkdirSync(into, { recursive: true })
  const load = new Process('meridian load', [meridian, 'load', '--dir', folder, '--objects', '20000', '--alpha', '1.2',
    '--requests', '100000', '--rate', '220', '--regions', 'iad=4,fra=5,nrt=3'])
  await new Promise(resolve => setTimeout(resolve, MINUTE))
  await Promise.all(VIEWS.map(async ({ name, ...view }) => {
    const screen = await Screen.open(chromium, link, view)
    await screen.becomes("/All systems operational/.test(document.body.innerText)", MINUTE)
    for (const page of PAGES) {
      await screen.go(page)
      await new Promise(resolve => setTimeout(resolve, 2500)) // dots are on their way
      await screen.picture(path.join(into, `${page}-${name}.png`))
      if (page === 'map') await screen.picture(path.join(into, `map-${name}.webp`), { quality: 80 })
    }
  }))
  await load.end()
}
