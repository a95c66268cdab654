// Checks the built manual: `main.mjs SITE [PICTURES]`.

import fs from 'node:fs'
import path from 'node:path'
import { pathToFileURL } from 'node:url'

import { Chromium } from '../../interop/clients/chromium.mjs'
import { Failed, bounded } from '../../interop/cache-tests/processes.mjs'

const [site, pictures] = process.argv.slice(2)

// What a reader types, and the page that must be among the first results.
const QUESTIONS = [
  ['add a rate limit', 'guides/rate-limits'],
  ['basic auth for a path', 'guides/authentication'],
  ['ignore utm_*', 'guides/caching'],
  ['utm', 'guides/caching'],
  ['send /api to another server', 'guides/origins'],
  ["get a Let's Encrypt certificate", 'guides/https'],
  ['purge from a deploy script', 'guides/purging'],
  ['why is my page not cached?', 'operate/troubleshooting'],
  ['why a page misses', 'operate/troubleshooting'],
  ['what a restart keeps', 'operate/disk'],
  ['add a region', 'start/multi-region'],
  ['upgrade', 'operate/upgrade'],
  ['run one test', 'project/testing'],
  ['disk.capacity', 'reference/configuration']
]
const FIRST_RESULTS = 3

// The pages with the widest content: tables, long names and an image.
const WIDE_PAGES = ['index', 'guides/console', 'reference/configuration', 'reference/commands', 'reference/metrics']

// Links to missing files or anchors, and scripts, styles or images from other hosts.
function findBrokenLinks () {
  // 404.html has absolute paths, for a server.
  const files = fs.readdirSync(site, { recursive: true }).filter(file => file.endsWith('.html') && file !== '404.html')
  const pages = new Map(files.map(file => [file, fs.readFileSync(path.join(site, file), 'utf8')]))
  const problems = []
  for (const [file, html] of pages) {
    for (const [, tag, url] of html.matchAll(/<(a|link|script|img)\s[^>]*?(?:href|src)="([^"]*)"/g)) {
      if (/^([a-z]+:|\/\/)/.test(url)) {
        if (tag !== 'a') problems.push(`${file} loads ${url} from the network`)
        continue
      }
      const [name, anchor] = decodeURI(url).split('#')
      const target = name ? path.join(path.dirname(file), name) : file
      const exists = anchor ? pages.get(target)?.includes(`id="${anchor}"`) : fs.existsSync(path.join(site, target))
      if (!exists) problems.push(`${file} has a broken link to ${url}`)
    }
  }
  console.log(`checked the links of ${pages.size} pages`)
  return problems
}

async function openPage (tab, page, width) {
  await tab.send('Emulation.setDeviceMetricsOverride', { width, height: 900, deviceScaleFactor: 1, mobile: false })
  const { troubles } = await tab.open(pathToFileURL(path.join(site, `${page}.html`)).href)
  return troubles.map(trouble => `${page}: ${trouble}`)
}

async function savePicture (tab, name) {
  if (!pictures) return
  const { data } = await tab.send('Page.captureScreenshot')
  fs.mkdirSync(pictures, { recursive: true })
  fs.writeFileSync(path.join(pictures, `${name.replace('/', '-')}.png`), data, 'base64')
}

// Types a query into the open search bar, and returns the links of the results.
async function searchFor (tab, query) {
  await tab.evaluate('document.querySelector("#mdbook-searchbar").select()')
  await tab.send('Input.insertText', { text: query })
  await tab.send('Input.dispatchKeyEvent', { type: 'keyUp', key: 'Shift' }) // mdBook searches on key-up
  const header = 'document.querySelector("#mdbook-searchresults-header").textContent'
  if (!await tab.becomes(`${header}.includes(${JSON.stringify(`'${query}'`)})`)) {
    throw new Failed(`the search does not respond to ${query}`)
  }
  return tab.evaluate('[...document.querySelectorAll("#mdbook-searchresults a")].map(link => link.getAttribute("href"))')
}

async function checkSearch (tab) {
  const problems = await openPage(tab, 'index', 1440)
  await tab.evaluate('document.querySelector("#mdbook-search-toggle").click()')
  if (!await tab.becomes('window.search.index !== undefined')) throw new Failed('the search index does not load')
  for (const [query, page] of QUESTIONS) {
    const first = (await searchFor(tab, query)).slice(0, FIRST_RESULTS)
    if (!first.some(link => link.startsWith(`${page}.html`))) {
      problems.push(`"${query}" does not find ${page}, but: ${first.join(' ')}`)
    }
  }
  await savePicture(tab, 'search')
  console.log(`searched for ${QUESTIONS.length} questions`)
  return problems
}

async function checkLayout (tab, width) {
  const problems = []
  for (const page of WIDE_PAGES) {
    problems.push(...await openPage(tab, page, width))
    const overflows = await tab.evaluate(`[document.documentElement, document.querySelector('.content')]
      .some(element => element.scrollWidth > element.clientWidth)`)
    if (overflows) problems.push(`${page} scrolls sideways at ${width} px`)
    await savePicture(tab, `${page}-${width}`)
  }
  console.log(`checked the layout at ${width} px`)
  return problems
}

await bounded(300_000, async () => {
  const problems = findBrokenLinks()
  const browser = new Chromium()
  const tab = await browser.tab()
  await tab.send('Network.emulateNetworkConditions',
    { offline: true, latency: 0, downloadThroughput: -1, uploadThroughput: -1 })
  problems.push(...await checkSearch(tab))
  if (pictures) problems.push(...await checkLayout(tab, 1440))
  problems.push(...await checkLayout(tab, 390))
  await browser.end()
  if (problems.length > 0) throw new Failed(`${problems.length} problems:\n${problems.join('\n')}`)
  return 0
})
