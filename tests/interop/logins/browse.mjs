// Opens pages in Chromium with a fresh profile: `node browse.mjs JSON`. Each part of the visit has its `urls`, and
// the `cookies` and `headers` with which it starts.

import { bounded } from '../cache-tests/processes.mjs'
import { Chromium } from '../clients/chromium.mjs'

// Some pages embed images from other sites.
const ONLY_LOOPBACK = '--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1, EXCLUDE localhost'

await bounded(300_000, async () => {
  const tab = await new Chromium([], [ONLY_LOOPBACK]).tab()
  let referrer // as if the visitor followed a link
  for (const { urls, cookies, headers } of JSON.parse(process.argv[2])) {
    await tab.send('Network.clearBrowserCookies')
    await tab.send('Network.setCookies', { cookies })
    await tab.send('Network.setExtraHTTPHeaders', { headers })
    for (const url of urls) {
      await tab.load(() => tab.send('Page.navigate', { url, referrer }))
      referrer = url
    }
  }
})
