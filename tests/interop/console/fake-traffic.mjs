// The responses of the fake console for the Traffic page: a day of a shop, with markup in every text from outside.

export const MARKUP = '<img src=x onerror=alert(1)>'
export const ADVICE = '[query]\ndrop = ["fbclid", "utm_source"]\n'

const URLS = ['/', '/products/lamp', `/${MARKUP}`, '/cart', '/blog/how-we-pack-fragile-things', '/assets/app.css',
  `/search/${'long-'.repeat(40)}`, '/api/stock'].map(path => `shop.example${path}`)

const CAUSES = [
  ['query', 0.19, '?fbclid ?utm_source', 'The path is cached with other values of fbclid and utm_source.', ADVICE, '412 pairs of responses were equal.'],
  ['not-stored', 0.12, `set-cookie:${MARKUP}`, `The response sets the cookie ${MARKUP}.`, `# ${MARKUP}\n`, MARKUP],
  ['variant', 0.06, 'header:user-agent', 'The URL is cached for another User-Agent.', null, 'No advice: the responses differ.'],
  ['evicted', 0.03, '', 'The response was removed to make room.', null, 'Twice the memory would save 2 %.'],
  ['failed', 0.021, 'server-error', 'The origin failed, and the client got a 5xx.', null, null],
  ['first', 0.02, '', 'The first request for the URL.', null, null]
]

const rank = (names, most) => names.map((name, at) => ({ name, value: Math.round(most / (at + 1)), error: at === 4 ? Math.round(most / 50) : 0 }))

export class FakeTraffic {
  requests = 1_440_000
  unreachable = []
  failure = null // the detail of a 503
  queries = [] // of the tail

  #buildReport (query) {
    const site = query.get('site'), requests = site === 'blog' ? 0 : this.requests
    const causes = CAUSES.map(([cause, share, detail, summary, advice, hint]) =>
      ({ cause, requests: share * requests, share, detail, summary, advice: site && advice, hint }))
    const top = {
      requests: rank(URLS, 300_000), bytes: rank(URLS, 9e9), misses: rank(URLS, 90_000), 'origin-time': rank(URLS, 5e9),
      errors: rank(URLS.slice(2, 4), 2000), clients: rank(['192.0.2.7', '2001:db8::1'], 5000), 'user-agents': rank([MARKUP, 'curl/8.5.0'], 8000)
    }
    return {
      site, sites: { shop: this.requests, blog: 0, [MARKUP]: 1 }, since: 1_700_000_000, edges: 3 - this.unreachable.length,
      unreachable: this.unreachable, requests, hits: 0.58 * requests, local: 0, errors: requests && 3000, hit_ratio: requests && 0.58, spared: requests && 0.52,
      causes: requests ? causes : [], top: requests ? top : {}
    }
  }

  #buildTail (query) {
    this.queries.push(Object.fromEntries(query))
    const lines = URLS.map((url, at) => ({
      edge: 'fra-1', at_ms: Date.now(), site: 'shop', client: '192.0.2.7', method: 'GET', url: at === 1 ? `${url}?fbclid` : url,
      status: at === 3 ? 502 : 200, outcome: at % 2 ? 'uri-miss' : 'hit', cause: at % 2 ? 'query' : null, bytes: 5120 * at, micros: at % 2 ? 61_000 : 90
    }))
    const matching = lines.filter(({ status }) => query.get('status') !== '5xx' || status >= 500)
    return { lines: query.has('from') ? matching : [], next: `fra-1:${this.queries.length}`, lost: 0, unreachable: this.unreachable }
  }

  answer ({ pathname, searchParams }) {
    if (this.failure) return [503, { code: 'unavailable', detail: this.failure }]
    return [200, pathname.endsWith('/tail') ? this.#buildTail(searchParams) : this.#buildReport(searchParams)]
  }
}
