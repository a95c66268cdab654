// What headless Chromium sees of a site behind the front door.

export async function browse ({ place, cluster, claim, verbose }) {
  const tab = await place.chromium.tab()
  // The front door sends a browser to the site, which passes requests on to edges.
  const edges = [...cluster.edges.map(edge => edge.url), cluster.site].map(url => new URL(url).host)
  const load = async (what, order) => {
    const seen = await tab.load(order)
    if (verbose) for (const one of seen.requests) console.log(`        ${what}: ${line(one)}`)
    return seen
  }
  const told = requests => requests.map(line).join('\n           ') || 'none'
  const isHit = one => /; hit/.test(one.fields['cache-status'] ?? '')
  const clean = (what, seen) => claim(`${what}: no failed request, nothing in the console`,
    seen.troubles.length === 0, seen.troubles.join('\n           '))

  const first = await load('first', () => tab.send('Page.navigate', { url: `${cluster.front}/` }))
  const [front, ...rest] = first.requests
  const parts = rest.slice(1)
  // On a busy machine a browser may ask for the last fonts and icons only later.
  const known = requests => requests.filter(one => rest.some(({ url }) => url === one.url))
  claim('the front door sends the browser to an edge',
    front?.status === 307 && new URL(front.url).host === new URL(cluster.front).host,
    told([front].filter(Boolean)))
  const wrong = rest.filter(one => one.status !== 200 || !edges.includes(new URL(one.url).host))
  claim(`the page and its ${parts.length} parts come with 200 from an edge`,
    parts.length >= 10 && wrong.length === 0, told(wrong))
  clean('first load', first)

  await tab.send('Network.clearBrowserCache')
  const second = await load('second', () => tab.send('Page.navigate', { url: rest[0].url }))
  const asked = known(second.requests).filter(one => one.fromNetwork)
  const missed = asked.filter(one => one.status !== 200 || !isHit(one))
  claim(`an empty browser asks ${asked.length} times, and each answer is a hit`,
    asked.length >= parts.length && missed.length === 0, told(missed))
  clean('second load', second)

  const again = await load('reload', () => tab.send('Page.reload'))
  const page = again.requests.find(one => one.url === rest[0].url)
  claim('a reload asks for the page with its validator, and is answered 304 from the store',
    page?.status === 304 && page.conditional && isHit(page), told([page].filter(Boolean)))
  clean('reload', again)

  // A reload takes what is fresh from the browser's own store; `no-cache` asks for all of it.
  const urls = JSON.stringify(parts.map(one => one.url))
  const revalidated = await load('revalidation', () => tab.send('Runtime.evaluate', {
    expression: `Promise.all(${urls}.map(url => fetch(url, { cache: 'no-cache' })
      .then(answer => answer.arrayBuffer())))`,
    awaitPromise: true
  }))
  const unchanged = revalidated.requests.filter(one => one.status === 304 && one.conditional)
  const changed = parts.filter(({ url }) => !unchanged.some(one => one.url === url))
  claim(`each of the ${parts.length} parts, asked for again with its validator, is answered 304`,
    changed.length === 0, told(changed))
  clean('revalidation', revalidated)

  const missing = await load('missing', () => tab.send('Runtime.evaluate', {
    expression: "new Promise(done => { const image = new Image(); image.onerror = done; " +
      "image.src = 'no-such-part.svg'; document.body.append(image) }).then(() => 0)",
    awaitPromise: true
  }))
  claim('had a part been missing, it would have been told', missing.troubles.length > 0, 'nothing')
}

const line = one => `${one.status} ${one.url} ${one.conditional ? 'conditional ' : ''}` +
  `${one.fields['cache-status'] ?? ''}`
