// Opens each page in Chromium as a new visitor: `node render.mjs URL...`. Prints what each shows, as JSON.

import { bounded } from '../cache-tests/processes.mjs'
import { Chromium } from '../clients/chromium.mjs'

// Some pages embed images from other sites.
const ONLY_LOOPBACK = '--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1, EXCLUDE localhost'

// A style sheet that has not loaded has no rules, and reading those of another site throws.
const DESCRIBE_PAGE = `({
  title: document.title,
  rules: [...document.styleSheets].map(sheet => { try { return sheet.cssRules.length } catch { return 0 } }),
  font: getComputedStyle(document.body).fontFamily
})`

await bounded(300_000, async () => {
  const tab = await new Chromium([], [ONLY_LOOPBACK]).tab()
  const pages = []
  for (const [index, url] of process.argv.slice(2).entries()) {
    await tab.send('Network.clearBrowserCache')
    await tab.send('Network.clearBrowserCookies')
    await tab.send('Network.setExtraHTTPHeaders', { headers: { 'X-Forwarded-For': `198.51.100.${index + 1}` } })
    if (index % 2 === 0) {
      await tab.send('Network.setCookie', { url, name: 'consent', value: 'yes', path: '/' })
    }
    await tab.open(url)
    pages.push(await tab.evaluate(DESCRIBE_PAGE))
  }
  console.log(JSON.stringify(pages))
})
