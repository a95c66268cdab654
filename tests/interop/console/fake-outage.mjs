// The outage report of the fake console: long URLs with markup, and a missing edge.

import { MARKUP } from './fake-traffic.mjs'

const PAGE = `http://shop.example/${MARKUP}/${'long'.repeat(40)}`
const LIST = [
  { url: `${PAGE}/a`, survives: true, is_unknown: false, regions: [], summary: null },
  { url: PAGE, survives: false, is_unknown: false, regions: ['fra'], summary: 'The URL is not cached.' }
]

export const OUTAGE = {
  pages: { checked: 400, surviving: 212, regions: [{ region: 'fra', now: 0.53, after_1h: 0.5, after_1d: 0 }], list: LIST },
  sites_in_outage: [],
  share: 0.71,
  coverage: 0.93,
  checked_urls: 812,
  edges: 2,
  unreachable: [{ edge: 'nrt-1', error: 'connection refused' }],
  unchecked_shields: [],
  drained_edges: ['fra-2'],
  urls: [],
  regions: [{ region: 'fra', now: 0.71, after_1h: 0.7, after_1d: 0.12 }, { region: 'iad', now: null, after_1h: null, after_1d: null }],
  failures: [{ site: 'shop', reason: 'not-cached', summary: 'The URL is not cached.', share: 0.29, page_share: 0.47, regions: ['fra'], url_count: 1, examples: [PAGE], fix: 'seed', advice: `meridian seed '${PAGE}'` }],
  incomplete_pages: [{ url: PAGE, regions: ['fra'], missing: { [`${PAGE}.css`]: 'evicted' } }]
}
