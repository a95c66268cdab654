// The problems, series and events of the fake console.

import { MARKUP } from './fake-traffic.mjs'

const STEPS = { '5m': [5, 60], '1h': [60, 60], '24h': [900, 96] }
export const SINCE = Math.floor(Date.now() / 1000) - 90

const buildProblem = (code, kind, name, title, effect, more) => ({
  code, severity: 'critical', title, effect, since: SINCE, since_exact: true, affected: { kind, name, nodes: [name], site: null },
  links: [], nodes: [name], subject: name, message: `the details ${MARKUP}`, more: 0, next: { page: `${kind}s`, label: `Check the ${kind}` }, ...more
})

// The problems of each failure, with its symptoms, from the names of the edges.
export const FAILURES = {
  origin (nodes) {
    const effect = '75 % of requests in the last 60 s were served from the cache, 25 % failed.'
    const more = { nodes, links: nodes.map(from => ({ from, to: 'origin-1' })) }
    return [
      buildProblem('origin_unhealthy', 'origin', 'origin-1', 'Origin 127.0.0.1:8085 refuses connections', effect, more),
      buildProblem('breaker_open', 'origin', 'origin-1', 'Circuit breakers are open', effect, more),
      buildProblem('server_errors', 'site', 'shop', 'Site shop returns errors', effect, { nodes })
    ]
  },
  hang: nodes => [buildProblem('origin_unhealthy', 'origin', 'origin-1', 'Origin 127.0.0.1:8085 times out',
    '50 % of requests in the last 30 s were served from the cache, 50 % got no answer, 0 % failed.', { nodes, impact: { waiting: 1e9 } })],
  quorum: nodes => [
    buildProblem('no_quorum', 'cluster', '', 'The control plane has no quorum', 'Edges keep serving, but purges and changes fail.', { next: { page: 'control', label: 'Check the replicas' } }),
    buildProblem('purge_stream_lost', 'edge', nodes[0], 'Edges get no purges', 'They may serve purged content.', { nodes, severity: 'warning' })
  ],
  disk: ([, name]) => [buildProblem('disk_off', 'edge', name, `The disk cache of ${name} is off ${MARKUP}`, 'More requests reach the origin.', { severity: 'warning', since_exact: false })]
}

// What `/v1/problems` has next to the problems.
export function buildVerdicts (failures, edges) {
  const origin = failures.includes('origin')
    ? { state: 'failing', summary: `Failing at ${edges.length} of ${edges.length} edges`, failing_edges: edges, since: SINCE }
    : { state: 'healthy', summary: 'Healthy', failing_edges: [], since: null }
  return { visitors: { reach: 'all', failed: 0 }, origins: [{ name: 'origin-1', ...origin }], has_unchecked_origin: false }
}

export const describeDown = name => buildProblem('edge_down', 'edge', name, `Edge ${name} is down`, 'Its clients go to other edges.', { nodes: ['control-1'] })

function buildPoint (at, seconds, rate, isFailing) {
  const requests = Math.round(rate * seconds), part = share => Math.round(requests * share)
  const results = { stale: part(isFailing ? 0.2 : 0.03), miss: part(isFailing ? 0 : 0.11), bypass: part(isFailing ? 0 : 0.06), error: part(isFailing ? 0.25 : 0), local: 0, abandoned: 0 }
  results.hit = requests - Object.values(results).reduce((sum, one) => sum + one)
  const statuses = { 200: requests - part(0.1) - part(0.02) - results.error, 304: part(0.1), 404: part(0.02), ...isFailing && { 503: results.error } }
  const times = { p50: 0.12 + rate / 9000, p95: isFailing ? 2 : 30 + rate / 20, p99: 90 + rate / 4 }
  return { at, seconds, requests, results, waiting: 0, client_bytes: requests * 21_000, origin_bytes: results.miss * 30_000, statuses: requests ? statuses : {}, ttfb_ms: requests ? times : null }
}

function sumPoints (points) {
  const add = (one, other) => typeof other === 'number'
    ? (one ?? 0) + other
    : { ...one, ...Object.fromEntries(Object.entries(other ?? {}).map(([key, value]) => [key, add(one?.[key], value)])) }
  // Not what any mean of the points gives.
  return { ...points.reduce(add), at: points[0].at, ttfb_ms: points.some(({ requests }) => requests) ? { p50: 0.171, p95: 64.5, p99: 1250 } : null }
}

export function buildSeries (query, { codes, failures, idle, traffic }) {
  const [step, length] = STEPS[query.get('range')], start = (Math.floor(Date.now() / 1000 / step) - length) * step
  const buildPoints = rate => Array.from({ length }, (_, index) => {
    const at = start + index * step, wave = 1 + 0.3 * Math.sin(at / step / 9) + 0.05 * Math.sin(at / step * 1.7)
    return buildPoint(at, step, index < 4 ? 0 : rate * wave, failures.includes('origin') && at + step > SINCE)
  })
  const rate = idle || query.get('site') === 'blog' ? 0 : 180, points = buildPoints(query.get('region') ? rate : rate * codes.length)
  const total = sumPoints(points)
  if (failures.includes('hang')) {
    Object.assign(total, { requests: 42, waiting: 10, results: { hit: 30, stale: 0, miss: 0, bypass: 0, error: 0, local: 0, abandoned: 12 } })
  }
  return {
    step, sites: ['blog', 'shop', MARKUP], regions: codes, missing: traffic.unreachable, complete_from: start + 4 * step, points,
    total, by_region: Object.fromEntries(codes.map(code => [code, sumPoints(buildPoints(rate))]))
  }
}

export const EVENTS = [['rollout', 100, 'Rollout of shop started'], ['site', 40, 'Site shop changed (revision 4)'], ['purge', -60, `Purged tag ${MARKUP}`]]
  .map(([kind, age, text]) => ({ at: SINCE - age, kind, sites: ['shop'], text, by: 'admin' }))
