// A stand-in for the console and its cluster, for states that are hard to produce: a hundred edges, values
// in conflict, replicas out of reach. It speaks the console's API, and counts invented requests.
//
//   node tests/interop/console/fake.mjs [--port 8600] [--edges 3] [--direct] [--foreign] [--far] [--idle]
//                               [--failures origin|edge|quorum|disk]...

import fs from 'node:fs'
import http from 'node:http'
import path from 'node:path'
import { parseArgs } from 'node:util'

import { EVENTS, FAILURES, SINCE, buildSeries, buildVerdicts, describeDown } from './fake-health.mjs'
import { OUTAGE } from './fake-outage.mjs'
import { FakeTraffic, MARKUP } from './fake-traffic.mjs'

const WEB = path.join(import.meta.dirname, '../../../deploy/tools/console/web')
const TYPES = { html: 'text/html; charset=utf-8', js: 'text/javascript', css: 'text/css', svg: 'image/svg+xml' }
export const POLICY = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; " +
  "connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; " +
  "require-trusted-types-for 'script'"
export const KEY = 'a-key-for-tests-0123456789'

const PLACES = {
  iad: ['Washington', 38.9, -77.5],
  fra: ['Frankfurt', 50, 8.6],
  nrt: ['Tokyo', 35.8, 140.4],
  lax: ['Los Angeles', 33.9, -118.4],
  gru: ['São Paulo', -23.4, -46.5],
  jnb: ['Johannesburg', -26.1, 28.2],
  bom: ['Mumbai', 19.1, 72.9],
  syd: ['Sydney', -33.9, 151.2]
}

// The same numbers in each run, so that pictures can be compared.
function dice (seed) {
  return () => {
    seed = (seed + 0x6d2b79f5) | 0
    let mixed = Math.imul(seed ^ (seed >>> 15), 1 | seed)
    mixed = (mixed + Math.imul(mixed ^ (mixed >>> 7), 61 | mixed)) ^ mixed
    return ((mixed ^ (mixed >>> 14)) >>> 0) / 4294967296
  }
}

export class Fake {
  seconds = []
  faults = []
  purges = []
  loads = []
  asked = new Set()
  cut = new Set()
  drained = new Set() // regions and edges
  breakers = new Map()
  traffic = new FakeTraffic()
  #streams = new Map() // the paths that each watches, with what it was told
  #number = 0

  constructor ({ edges = 3, direct = false, foreign = false, far = false, idle = false, failures = [] } = {}) {
    Object.assign(this, { direct, foreign, far, idle, failures, roll: dice(7), begun: Date.now() - 300_000 })
    this.codes = Object.keys(PLACES).slice(0, edges > 8 ? 8 : 3)
    this.nodes = Array.from({ length: edges }, (_, at) => {
      const region = this.codes[at % this.codes.length]
      const state = (edges > 8 && this.roll() < 0.06) || (at === 1 && failures.includes('edge')) ? 'unreachable' : 'healthy'
      const name = `${region}-${Math.floor(at / this.codes.length) + 1}`
      return { name, role: 'edge', region, state, url: `http://127.0.0.1:${8100 + at}`, admin: `http://127.0.0.1:${8300 + at}` }
    })
    this.nodes.push({ name: 'origin-1', role: 'origin', region: 'iad', state: 'healthy', url: 'http://127.0.0.1:8085', admin: 'http://127.0.0.1:8086' })
    for (let n = 300; n > 0; n--) this.seconds.push(this.#second(300 - n))
    this.registers = [
      { key: 'site/default', value: { hosts: ['*'], origins: ['origin-1'] }, position: '01' },
      { key: 'site/<img src=x onerror=alert(1)>', value: '<img src=x onerror=alert(1)>', position: '02' }
    ]
    this.conflicts = [{
      kind: 'siblings',
      key: 'banner',
      etag: '"7"',
      position: '07',
      effective: { same: 1, text: 'open all day', color: 'red' },
      siblings: [
        { value: { same: 1, text: 'open all day' }, by: 'ada', at: '2026-12-22T23:31:00Z', replica: 'control-1' },
        { value: { same: 1, text: 'closed on Monday', color: 'red' }, by: 'ben', at: '2026-12-22T23:31:04Z', replica: 'control-3' }
      ]
    }]
    this.purge({ url: '/' })
  }

  #second (at) {
    const edges = {}
    for (const { name, region } of this.nodes.filter(one => one.role === 'edge' && one.state === 'healthy')) {
      const pace = 70 - 9 * this.codes.indexOf(region)
      const requests = Math.round(pace * (0.8 + 0.4 * this.roll()) * Math.min(1, 8 / this.nodes.length) * 3)
      const attempts = Math.round(requests * 0.08 * (0.5 + this.roll()))
      const errors = this.failures.includes('origin') && at > 270 ? Math.round(requests / 4) : 0
      if (!this.drained.has(region) && !this.drained.has(name) && !this.idle) edges[name] = { requests, hits: requests - (errors || attempts), stale: 0, errors, attempts }
    }
    return { at, edges }
  }

  cluster () {
    const regions = this.codes.map(region => {
      const [city, latitude, longitude] = PLACES[region]
      return { region, city, latitude, longitude, state: 'healthy', intent: this.drained.has(region) ? 'drained' : 'active', cut: this.cut.has(region) }
    })
    const replicas = ['iad', 'fra', 'nrt'].map((region, at) => ({
      name: `control-${at + 1}`,
      region,
      role: at ? 'follower' : 'leader',
      term: 3,
      applied: 120,
      lag: 0,
      reachable: !this.cut.has(region) && !this.failures.includes('quorum')
    }))
    const open = [...this.breakers.values()].filter(state => state === 'open').length
    const [city, latitude, longitude] = PLACES.iad
    return {
      at: this.now(),
      time: new Date().toISOString(),
      direct: this.direct,
      foreign_origin: this.foreign,
      consistency: 'cp',
      site: this.far ? null : 'http://127.0.0.1:8099',
      regions,
      nodes: [...this.nodes.map(node => ({ ...node, drained: node.role === 'edge' && (this.drained.has(node.region) || this.drained.has(node.name)) })), ...replicas.map(({ name, region }, at) => ({ name, region, role: 'control', state: at && this.failures.includes('quorum') ? 'unreachable' : 'healthy' }))],
      replicas,
      origins: this.far ? [] : [{ name: 'origin-1', region: 'iad', city, latitude, longitude, breakers: { closed: this.nodes.length - 1 - open, open, half_open: 0 } }],
      broken: [...this.cut].map(region => ({ what: 'cut', text: `${region} is cut off from the others` }))
    }
  }

  now = () => (Date.now() - this.begun) / 1000

  purge (order) {
    const { soft = false, ...selector } = order
    const edges = this.nodes.filter(one => one.role === 'edge')
    const delivery = edges.map(({ name, region, state }) => {
      const open = state !== 'healthy' || this.cut.has(region)
      return { edge: name, state: open ? 'unreachable' : 'acked', latency_ms: open ? null : 3 + 18 * this.roll() }
    })
    const acked = delivery.filter(({ state }) => state === 'acked').length
    const one = {
      id: `p${++this.#number}`,
      position: String(this.#number),
      selectors: order.selectors ?? [selector],
      soft,
      sites: order.tag ? [] : ['shop'],
      at: new Date().toISOString(),
      by: 'console',
      edges: { total: edges.length, acked, pending: [], lapsed: [] },
      delivery
    }
    this.purges.unshift(one)
    return one
  }

  say (event, data) {
    for (const stream of this.#streams.keys()) stream.write(`id: ${this.begun}-${Math.round(this.now())}\nevent: ${event}\ndata: ${JSON.stringify(data)}\n\n`)
  }

  // Answers that have changed, to those that watch them.
  repeat () {
    for (const [stream, watched] of this.#streams) {
      for (const [path, before] of watched) {
        const [status, answer] = this.answer('GET', new URL(path, 'http://fake')) ?? [404, { code: 'not_found', detail: 'no such path' }]
        const now = JSON.stringify({ of: path, status, answer })
        if (now !== before) stream.write(`event: answer\ndata: ${now}\n\n`)
        watched.set(path, now)
      }
    }
  }

  tick () {
    const second = this.#second(this.now())
    this.seconds = [...this.seconds, second].slice(-300)
    this.say('second', second)
    for (const load of this.loads.filter(({ running }) => running)) this.#progress(load)
    this.repeat()
  }

  #progress (load) {
    load.sent = Math.min(load.of, load.sent + (load.rate ?? load.of / 12))
    const [seconds, hit] = [load.timeline.length + 1, 1 - 0.5 / (load.timeline.length + 1)]
    load.timeline.push({ seconds, requests: load.rate ?? 900, errors: 0, bytes: 1e6, hit_ratio: hit, claimed_hit_ratio: hit + 0.002, p50_seconds: 0.0004, p99_seconds: 0.02 })
    if (load.sent >= load.of) {
      load.running = false
      const latency = { p50: 0.0004, p90: 0.001, p99: 0.02, p99_9: 0.1, max: 0.163 }
      load.report = {
        stopped: false,
        urls: 40,
        notes: [],
        timeline: load.timeline,
        predicted: { hit_ratio: 0.952, byte_hit_ratio: 0.941 },
        tool: { busy: 0.1 },
        total: { requests: load.of, hit_ratio: 0.953, byte_hit_ratio: 0.94, claimed_hit_ratio: 0.953, requests_per_second: 200, latency_seconds: latency, errors: {} }
      }
    }
    this.say('load', load)
  }

  // What a node answers: `[status, body]`.
  node (method, name, target, body) {
    const [, origin] = /^v1\/origins\/(.+)\/breaker$/.exec(target) ?? []
    if (origin) {
      if (body) { this.breakers.set(name, body.state); this.say('change', { what: 'breaker', of: name, to: body.state }); this.say('cluster', this.cluster()) }
      return [200, { origin, state: this.breakers.get(name) ?? 'auto' }]
    }
    if (name === 'origin-1') {
      if (body) this.faults = body.faults
      return [200, { faults: this.faults }]
    }
    if (name === 'control') return this.#control(method, target, body)
    return [200, this.#status(name)]
  }

  #control (method, target, body) {
    if (target === 'v1/purges') {
      const one = this.purge(body)
      this.say('change', { what: 'purge', of: one.id, to: 'accepted' })
      return [202, one]
    }
    if (target.startsWith('v1/purges/')) return [200, this.purges.find(({ id }) => target.endsWith(`/${id}`))]
    if (target === 'v1/config') return [200, { registers: this.registers, next: null }]
    if (target === 'v1/conflicts') return [200, { conflicts: this.conflicts }]
    if (target.endsWith('/resolve')) { this.conflicts = []; return [200, {}] }
    if (target.endsWith('/intent')) {
      const name = target.split('/')[2]
      if (body.state === 'drained') this.drained.add(name); else this.drained.delete(name)
      this.say('cluster', this.cluster())
      return [200, {}]
    }
    const row = (operation, level, p50, old) => ({ operation, level, engine: 'cp', condition: 'healthy', requests: 99, error_share: 0, p50_ms: p50, p99_ms: p50 * 3, staleness_p50_ms: null, staleness_p99_ms: old })
    return [200, { replica: 'control-1', condition: 'healthy', rows: [row('purge', 'committed', 3.1, null), row('purge until at edges', 'committed', 14, null), row('read config', 'linearizable', 0.8, null), row('read config', 'local', 0.04, 212)] }]
  }

  #status (name) {
    const set = this.breakers.get(name) ?? 'auto'
    const isFailing = this.failures.includes('origin')
    const health = { address: '127.0.0.1:8085', failing_since: isFailing ? SINCE : null, last_error: isFailing ? { message: `cannot connect: Connection refused ${MARKUP}`, at: SINCE + 5 } : null }
    const breaker = { state: set === 'open' || (set === 'auto' && isFailing) ? 'open' : 'closed', set, reason: null, refusals: set === 'open' ? 12 + 3 * Math.round(this.now()) : 12, probes: 0, changes: {} }
    return {
      name,
      client_connections: 8,
      store: { bytes: 12_345_678, capacity_bytes: 268_435_456, urls: 321, evictions: 0, pinned_urls: 2 },
      hit_ratio_estimates: [{ memory: 1, hit_ratio: 0.923 }, { memory: 2, hit_ratio: 0.947 }],
      origins: [{ name: 'origin-1', shield: false, up: !isFailing, ...health, breaker, requests: 1200, attempts: 1230 + 5 * Math.round(this.now()), retries: 30, retries_denied: 4, failures: 31, requests_in_flight: 2, requests_waiting: 0, latency_seconds: 0.012 }],
      control: { reachable: true, stream_open: true, staleness_seconds: 0.26, lease_seconds: null }
    }
  }

  #explain (edge, url) {
    const has = edge.startsWith('iad')
    const one = {
      status: 200, body_bytes: 3341, selected: true, vary: '', fresh: true, lifetime_seconds: 60, lifetime_from: 'max-age', age_seconds: 12, ttl_seconds: 48,
      stale_while_revalidate_seconds: 0, stale_if_error_seconds: 86400, stale_if_error_ends_in_seconds: 86448, stale_while_revalidate_ends_in_seconds: 48,
      stale_if_disconnected_ends_in_seconds: 86448, etag: '"a1"', cache_control: 'max-age=60', tags: ['shop', 'news']
    }
    const words = has
      ? { next: 'served from the cache', purges: [], selectors: `url:${url}, tag:shop, or a prefix of its path` }
      : { next: 'not in the cache, so it goes to the origin', purges: [], selectors: null }
    const explanation = {
      edge, url, site: 'default', key: url, rules: [{ name: 'assets', does: ['lifetime 1 h'] }], stored: has ? [one] : [], not_stored: null,
      origins: [{ name: 'origin-1', shield: false, in_flight: 0, latency_seconds: [0.012, 0.04], breaker: { state: 'closed' } }], purges: { epoch: 4, staleness_seconds: 0.2 },
      next: has ? { decision: 'hit', variant: 0, validates: false, refreshes: false } : { decision: 'forward', fwd: 'uri-miss', validates: false, refreshes: false }
    }
    return { explanation, words }
  }

  // The console's own API: `[status, body]`, or nothing for an unknown path.
  answer (method, url, body) {
    const [, name, target] = /^\/v1\/nodes\/([^/]+)\/(.+)$/.exec(url.pathname) ?? []
    if (name) return this.node(method, decodeURIComponent(name), target, body)
    if (url.pathname === '/v1/ask') {
      const hit = this.asked.has(body.from + body.path)
      this.asked.add(body.from + body.path)
      return [200, { status: 200, edge: `${body.from}-1`, took_ms: hit ? 0.6 : 97, cache_status: `${body.from}-1; ${hit ? 'hit; ttl=58' : 'fwd=uri-miss; stored'}` }]
    }
    if (url.pathname === '/v1/cuts') {
      if (this.direct) return [409, { code: 'conflict', detail: 'the nodes are connected directly' }]
      if (body) this.cut.add(body.region); else this.cut.clear()
      this.say('cluster', this.cluster())
      return [200, {}]
    }
    if (url.pathname === '/v1/loads' && body) {
      this.loads.unshift({ id: String(++this.#number), running: true, sent: 0, of: body.requests ?? 6000, rate: body.rate, timeline: [], report: null })
      return [201, this.loads[0]]
    }
    if (url.pathname === '/v1/sites') return [200, { sites: { shop: { source: 'control', settings: { hosts: [`${'long'.repeat(15)}.example`] } } } }]
    if (url.pathname === '/v1/outage') return [200, OUTAGE]
    if (url.pathname.startsWith('/v1/traffic')) return this.traffic.answer(url)
    if (url.pathname === '/v1/lab') return [200, null] // none was begun
    const edges = this.nodes.filter(({ role }) => role === 'edge')
    if (url.pathname === '/v1/explain') {
      const only = url.searchParams.get('region')
      const asked = only ? edges.filter(({ region }) => region === only) : this.codes.flatMap(code => edges.find(({ region }) => region === code) ?? [])
      return [200, asked.slice(0, 12).map(({ name, region }) => ({ edge: name, region, ...this.#explain(name, url.searchParams.get('url')), error: null }))]
    }
    if (url.pathname === '/v1/problems') {
      const down = edges.filter(({ state }) => state !== 'healthy').map(({ name }) => describeDown(name))
      const problems = [...this.failures.flatMap(kind => FAILURES[kind]?.(edges.map(({ name }) => name)) ?? []), ...down]
      return [200, { problems: problems.sort((one, other) => one.severity.localeCompare(other.severity)), ...buildVerdicts(this.failures, edges.map(({ name }) => name)) }]
    }
    if (url.pathname === '/v1/series') return [200, buildSeries(url.searchParams, this)]
    if (url.pathname === '/v1/events') return [200, { events: EVENTS, error: null }]
    if (url.pathname === '/v1/purges' && body) return this.#control(method, 'v1/purges', { [body.kind]: body.kind === 'all' || body.text, soft: body.soft })
    if (url.pathname === '/v1/purges') return [200, { purges: this.purges, next: null }]
    if (url.pathname === '/v1/stores') return [200, { stores: Object.fromEntries(edges.map(({ name }) => [name, 12_345_678])) }]
    if (url.pathname === '/v1/origins') return [200, { edges: edges.slice(0, 12).map(({ name }) => ({ edge: name, origins: this.#status(name).origins })), more: Math.max(0, edges.length - 12) }]
    if (url.pathname === '/v1/loads') return [200, { loads: this.loads }]
    const load = this.loads.find(({ id }) => url.pathname === `/v1/loads/${id}`)
    if (load && method === 'DELETE') load.of = load.sent
    return load && [200, load]
  }

  async listen (port) {
    this.server = http.createServer(async (request, response) => {
      const url = new URL(request.url, 'http://fake')
      const file = path.join(WEB, path.basename(url.pathname === '/' ? 'index.html' : url.pathname))
      if (!url.pathname.startsWith('/v1/')) {
        const there = fs.existsSync(file)
        response.writeHead(there ? 200 : 404, { 'Content-Type': TYPES[file.split('.').pop()] ?? 'text/plain', 'Content-Security-Policy': POLICY, 'Cache-Control': 'no-store' })
        return response.end(there ? fs.readFileSync(file) : 'nothing')
      }
      if (url.pathname === '/v1/live') {
        response.writeHead(200, { 'Content-Type': 'text/event-stream' })
        this.#streams.set(response, new Map(url.searchParams.getAll('watch').map(path => [path, ''])))
        request.on('close', () => this.#streams.delete(response))
        response.write(`event: cluster\ndata: ${JSON.stringify({ ...this.cluster(), seconds: this.seconds })}\n\n`)
        return this.repeat()
      }
      let text = ''
      for await (const part of request) text += part
      const [status, body] = this.answer(request.method, url, text ? JSON.parse(text) : undefined) ?? [404, { code: 'not_found', detail: 'no such path' }]
      response.writeHead(status, { 'Content-Type': 'application/json' })
      response.end(JSON.stringify(body))
      if (request.method !== 'GET') this.repeat()
    })
    await new Promise(resolve => this.server.listen(port, '127.0.0.1', resolve))
    this.beat = setInterval(() => this.tick(), 1000)
    return `http://127.0.0.1:${this.server.address().port}`
  }

  end () {
    clearInterval(this.beat)
    this.server.closeAllConnections()
    return new Promise(resolve => this.server.close(resolve))
  }
}

if (process.argv[1] === import.meta.filename) {
  const flag = { type: 'boolean', default: false }
  const { values } = parseArgs({ options: { port: { type: 'string', default: '8600' }, edges: { type: 'string', default: '3' }, direct: flag, foreign: flag, far: flag, idle: flag, failures: { type: 'string', multiple: true } } })
  console.log(await new Fake({ ...values, edges: Number(values.edges) }).listen(Number(values.port)))
}
