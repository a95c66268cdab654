// Counted requests of clients, summed up over edges and seconds.

import { live } from "./live.js";

const NONE = { requests: 0, hits: 0, stale: 0, errors: 0, attempts: 0, misses: 0 };

/// The sum of counts. `misses` excludes errors, so that the bars add up; `attempts` is what reached the origin.
function sum(counts) {
  const all = { ...NONE };
  for (const one of counts) for (const what in one) all[what] += one[what];
  all.misses = Math.max(0, all.requests - all.hits - all.errors);
  return all;
}
/// For an edge that does not report its attempts, each request that was not a hit counts as one.
const addAttempts = (counts) => ({ attempts: counts.requests - (counts.hits ?? 0), ...counts });
const of = (second, edges) => sum(edges.map((edge) => second.edges[edge]).filter(Boolean).map(addAttempts));

/// Each of the last so many seconds, the newest last; before the cluster was there nothing was asked.
export function course(edges, length = 60) {
  const last = live.seconds.slice(-length).map((second) => of(second, edges));
  return [...Array(length - last.length).fill(NONE), ...last];
}
export const total = (seconds) => sum(seconds.map(({ misses, ...counts }) => counts));
/// The share of requests that edges answered; null without any.
export const share = ({ requests, hits }) => (requests > 0 ? hits / requests : null);

export const edgesOf = (region) => (live.cluster?.nodes ?? []).filter((node) => node.role === "edge" && (!region || node.region === region));
export const names = (nodes) => nodes.map(({ name }) => name);
/// An edge that is only `unhealthy` still answers, and the problems say what it lacks.
export const isDown = ({ state }) => state === "unreachable";
/// Seconds over which ratios are shown: those of the effects in the banner.
export const RATIO_SECONDS = 30;
