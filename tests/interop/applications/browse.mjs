// Visitors in Chromium, one after the other and each with a fresh profile: `node browse.mjs URL VISITORS [PATH...]`.
// Each opens the paths. Without them, like those of `meridian load --visitors`, each opens five pages by random links.

import { bounded } from '../cache-tests/processes.mjs'
import { Chromium } from '../clients/chromium.mjs'

const PAGES = 5
// Some pages embed images from other sites.
const ONLY_LOOPBACK = '--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1'
const LIST_LINKS = `[...document.querySelectorAll('a[href]:not([rel~=nofollow])')]
  .filter(link => link.host === location.host).map(link => link.href.split('#')[0])
  .filter(url => url !== location.href)`

const [start, visitors, ...tour] = process.argv.slice(2)
let seed = 1
const drawIndex = count => (seed = seed * 48271 % 2147483647) % count

async function followLinks (tab) {
  let url = start
  let links = []
  for (let page = 0; page < PAGES && url; page++) {
    await tab.load(() => tab.send('Page.navigate', { url }))
    const found = await tab.evaluate(LIST_LINKS)
    links = [...new Set(found.length > 0 ? found : links)].filter(link => link !== url)
    url = links[drawIndex(links.length)]
  }
}

await bounded(1_200_000, async () => {
  for (let visitor = 0; visitor < Number(visitors); visitor++) {
    // The profiles of one browser would share the knowledge that a site has no icon.
    const browser = new Chromium([], [ONLY_LOOPBACK, '--window-size=1440,900'])
    const tab = await browser.tab()
    if (tour.length === 0) await followLinks(tab)
    for (const path of tour) await tab.load(() => tab.send('Page.navigate', { url: new URL(path, start).href }))
    await browser.end()
  }
})
