// The charts of the Traffic page, with the totals of their range: requests, bandwidth, status codes and latency.

import { Cursor, createChart, drawMarkIcon, formatMetric } from "./chart.js";
import { DASH, clock, count, h, percent } from "./draw.js";
import { watch } from "./live.js";
import { notes } from "./parts.js";
import { formatSince } from "./problems.js";
import { createStats, formatErrorRate, formatRate, hasManyErrors } from "./stats.js";
import { buildQuery, describeUnreachable, setText } from "./traffic-common.js";

/**
 * @typedef {object} Point
 * @property {number} at
 * @property {number} seconds
 * @property {number} requests
 * @property {Record<string, number>} results
 * @property {number} waiting
 * @property {number} client_bytes
 * @property {number} origin_bytes
 * @property {Record<string, number>} statuses
 * @property {Record<string, number> | null} ttfb_ms
 * @typedef {object} History
 * @property {number} step
 * @property {string[]} sites
 * @property {string[]} regions
 * @property {import("./traffic-common.js").EdgeError[]} missing
 * @property {number} complete_from
 * @property {Point[]} points
 * @property {Point} total
 * @property {Record<string, Point>} by_region
 * @typedef {{ events: { at: number, kind: string, text: string, by: string | null }[], error: string | null }} Events
 * @typedef {{ range: string, site: string, region: string }} Filter
 * @typedef {object} Reader What a chart shows of a point.
 * @property {(point: Point, key: string) => number | null} read The amount in the point.
 * @property {(amount: number, seconds: number) => number} toValue Its position on the axis.
 * @property {(amount: number, seconds: number) => string[]} describe
 * @property {(amount: number) => string} formatTotal
 * @property {(point: Point) => string} [annotate]
 */

/** @type {Record<string, { label: string, tickSeconds: number }>} */
export const RANGES = { "5m": { label: "5 min", tickSeconds: 60 }, "1h": { label: "1 h", tickSeconds: 600 }, "24h": { label: "24 h", tickSeconds: 14_400 } };
const MARKS = { purge: "Purge", site: "Site change", rollout: "Rollout" };

/** @param {number} time */
const formatMillis = (time) => (time < 999.5 ? `${Number(time.toPrecision(3))} ms` : `${Number((time / 1000).toPrecision(3))} s`);
/** @param {number} bytes */
const formatBytes = (bytes) => formatMetric(bytes, "B");
/** @param {string} status */
const classify = (status) => (/^[2-5]/.test(status) ? `${status[0]}xx` : "other");

/** @type {Omit<Reader, "read">} */
const COUNTS = { toValue: (amount, seconds) => amount / seconds, describe: (amount, seconds) => [count(amount), `${formatRate(amount / seconds)}/s`], formatTotal: count };

/** @type {(import("./chart.js").Options & Reader)[]} */
const CHARTS = [
  {
    title: "Requests", unit: "per second, by cache status", type: "stack", minTop: 1, format: formatMetric, ...COUNTS,
    series: [
      { key: "hit", label: "Hit", color: "blue" }, { key: "stale", label: "Stale", color: "teal" },
      { key: "miss", label: "Miss", color: "amber" }, { key: "bypass", label: "Bypass", color: "violet" },
      { key: "local", label: "Edge response", color: "grey", isOptional: true }, { key: "error", label: "Error", color: "red" },
      { key: "abandoned", label: "Client left", color: "ink", isOptional: true },
    ],
    read: ({ results }, key) => results[key],
    annotate: ({ requests }) => `Total: ${count(requests)}`,
  },
  {
    title: "Status codes", unit: "responses per second", type: "stack", minTop: 1, format: formatMetric, ...COUNTS,
    series: [
      { key: "2xx", label: "2xx", color: "blue" }, { key: "3xx", label: "3xx", color: "teal" }, { key: "4xx", label: "4xx", color: "amber" },
      { key: "other", label: "Other", color: "grey", isOptional: true }, { key: "5xx", label: "5xx", color: "red" },
    ],
    read: ({ statuses }, key) => Object.entries(statuses).reduce((sum, [status, amount]) => sum + (classify(status) === key ? amount : 0), 0),
    annotate: ({ statuses }) => Object.entries(statuses).map(([status, amount]) => `${status}:\u00a0${count(amount)}`).join(" · "),
  },
  {
    title: "Bandwidth", unit: "bits per second", type: "lines", minTop: 1000, format: (rate) => formatMetric(rate, "b/s"),
    series: [{ key: "clients", label: "To clients", color: "blue" }, { key: "origins", label: "From origins", color: "amber dashed" }],
    read: (point, key) => (key === "clients" ? point.client_bytes : point.origin_bytes),
    toValue: (bytes, seconds) => (8 * bytes) / seconds,
    describe: (bytes, seconds) => [`${count(bytes)} B`, formatMetric((8 * bytes) / seconds, "b/s")],
    formatTotal: formatBytes,
  },
  {
    title: "Time to first byte", unit: "at the edge, log scale", type: "log", minTop: 1, format: formatMillis,
    series: [{ key: "p50", label: "p50", color: "blue" }, { key: "p95", label: "p95", color: "violet dashed" }, { key: "p99", label: "p99", color: "amber dotted" }],
    read: ({ ttfb_ms: times }, key) => times?.[key] ?? null,
    toValue: (time) => time,
    describe: (time) => [formatMillis(time)],
    formatTotal: formatMillis,
  },
];

/**
 * Round local times between `start` and `end`.
 * @type {(start: number, end: number, seconds: number) => { at: number, text: string }[]}
 */
function listTicks(start, end, seconds) {
  const offset = new Date(end * 1000).getTimezoneOffset() * 60, ticks = [];
  for (let at = Math.ceil((start - offset) / seconds) * seconds + offset; at <= end; at += seconds) ticks.push({ at, text: clock(at * 1000).slice(0, 5) });
  return ticks;
}

/** @type {(chart: typeof CHARTS[0], history: History) => Omit<import("./chart.js").Data, "ticks">} */
function buildData({ series, read, toValue, describe, formatTotal, annotate }, { points, total, step, complete_from: completeFrom }) {
  /** @type {<T>(point: Point, convert: (amount: number, seconds: number) => T, none: T) => Record<string, T>} */
  const mapSeries = (point, convert, none) => Object.fromEntries(series.map(({ key }) => {
    const amount = read(point, key), isUnknown = point.requests === 0 && point.at + point.seconds <= completeFrom;
    return [key, amount === null || isUnknown ? none : convert(amount, point.seconds)];
  }));
  return {
    completeFrom,
    steps: points.map((point) => ({ from: point.at, to: point.at + step, values: mapSeries(point, toValue, /** @type {number | null} */ (null)) })),
    totals: mapSeries(total, formatTotal, DASH),
    describe(index) {
      const point = points[index];
      return { title: `${formatSince(point.at)} – ${clock((point.at + point.seconds) * 1000)}`, rows: mapSeries(point, describe, [DASH]), note: annotate?.(point) };
    },
  };
}

/** @param {Point} point */
const formatHitRatio = ({ results, requests, waiting }) => percent((results.hit + results.stale) / (requests + waiting));
/** @param {Point} point */
const formatP95 = ({ ttfb_ms: times }) => (times ? formatMillis(times.p95) : DASH);
/** @param {Point} point */
const isFailing = ({ results, requests }) => hasManyErrors({ errors: results.error, requests });

/** @type {(total: Point) => import("./stats.js").Stat[]} */
const listUnanswered = ({ results: { abandoned }, requests, waiting }) => (abandoned + waiting === 0 ? []
  : [{ label: "No answer", value: formatErrorRate(abandoned + waiting, requests + waiting), note: `${count(abandoned)} left, ${count(waiting)} still waiting` }]);

/** @type {(total: Point, range: string) => import("./stats.js").Stat[]} */
const listStats = (total, range) => [
  { label: "Requests", value: count(total.requests + total.waiting), note: `last ${RANGES[range].label}` },
  { label: "Cache hit ratio", value: formatHitRatio(total), note: "hit and stale", tone: total.requests > 0 && !isFailing(total) && "hit" },
  { label: "Error rate", value: formatErrorRate(total.results.error, total.requests + total.waiting), note: `${count(total.results.error)} with status 5xx`, tone: isFailing(total) && "critical" },
  ...listUnanswered(total),
  { label: "Data transfer", value: formatBytes(total.client_bytes), note: `${formatBytes(total.origin_bytes)} from origins` },
  { label: "Time to first byte", value: formatP95(total), note: "p95" },
];

/** @param {[string, Point]} entry */
const listCells = ([region, point]) => [region, count(point.requests + point.waiting), formatHitRatio(point),
  [formatErrorRate(point.results.error, point.requests + point.waiting), isFailing(point) ? "fail" : ""], formatBytes(point.client_bytes), formatP95(point)];

/** @param {(history: History) => void} onHistory */
export function createCharts(onHistory) {
  const cursor = new Cursor(), charts = CHARTS.map((options) => createChart(options, cursor)), stats = createStats();
  const problem = h("p", { class: "fail", role: "status" }), eventsNote = h("li"), loading = h("p", { class: "quiet" }, "Loading the charts…");
  const regions = notes("By region", ["Requests", "Hit ratio", "Error rate", "Data transfer", "TTFB p95"]);
  const content = h("div", { class: "dashboard", hidden: true }, stats.element, h("div", { class: "charts" }, charts.map(({ element }) => element)),
    h("ul", { class: "keys" }, Object.entries(MARKS).map(([kind, label]) => h("li", {}, drawMarkIcon(kind), label)), eventsNote),
    h("div", { class: "wide by-region" }, regions.element));
  /** @type {(history: History, events: Events, filter: Filter) => void} */
  const draw = (history, { events, error }, { range, region }) => {
    const { points, step, total } = history, rows = Object.entries(history.by_region);
    const ticks = listTicks(points[0].at, points[0].at + points.length * step, RANGES[range].tickSeconds);
    // An event of the current step is newer than the last point.
    const newest = points[points.length - 1].at + step - 0.01;
    const marks = events.map(({ at, kind, text, by }) => ({ at: Math.min(at, newest), kind, text: `${clock(at * 1000)} ${text}${by ? ` (${by})` : ""}` }));
    content.hidden = false;
    content.removeAttribute("aria-busy");
    charts.forEach((chart, index) => chart.show({ ...buildData(CHARTS[index], history), ticks, marks }));
    stats.show(listStats(total, range));
    regions.show(rows.map(listCells));
    regions.element.hidden = Boolean(region) || rows.length < 2;
    setText(eventsNote, error ? `Events may be missing: ${error}` : "");
  };
  /** @type {(filter: Filter, signal: AbortSignal) => void} */
  const follow = (filter, signal) => {
    /** @type {History | null} */
    let history = null;
    /** @type {Events} */
    let events = { events: [], error: null };
    const showEvents = (/** @type {Events} */ latest) => {
      events = latest;
      if (history) draw(history, events, filter);
    };
    const showHistory = (/** @type {History} */ latest) => {
      history = latest;
      loading.hidden = true;
      setText(problem, describeUnreachable(latest.missing));
      draw(latest, events, filter);
      onHistory(latest);
    };
    content.setAttribute("aria-busy", "true");
    watch(signal, `/v1/series?${buildQuery(filter)}`, showHistory, (/** @type {Error | void} */ error) => {
      loading.hidden = true;
      content.setAttribute("aria-busy", "true");
      setText(problem, `✕ Cannot update the charts: ${error?.message}`);
    });
    watch(signal, `/v1/events?${buildQuery({ range: filter.range, site: filter.site })}`, showEvents,
      (/** @type {Error | void} */ error) => showEvents({ ...events, error: error?.message ?? "" }));
  };
  return { element: h("div", {}, problem, loading, content), follow };
}
