// Hit ratio, errors and miss latency over time. The three charts share one cursor.

import { choice, count, h, many, ms, percent, s } from "./draw.js";

/**
 * @typedef {import("./traffic-common.js").Minute} Minute
 * @typedef {{ at: number, requests: number, hits: number, errors: number, misses: number, micros: number }} Bucket
 * @typedef {object} Metric
 * @property {string} title
 * @property {string} color
 * @property {(bucket: Bucket) => number | null} measure
 * @property {(value: number | null) => string} format
 * @property {(bucket: Bucket) => string} describe
 * @property {number} minScale
 */

/** @type {Record<string, { label: string, buckets: number, seconds: number }>} */
const PERIODS = {
  hour: { label: "Hour", buckets: 60, seconds: 60 },
  hours: { label: "6 hours", buckets: 72, seconds: 300 },
  day: { label: "Day", buckets: 72, seconds: 1200 },
};

/** @type {Metric[]} */
const METRICS = [
  {
    title: "Hit ratio", color: "hit", format: percent, minScale: 1,
    measure: ({ hits, requests }) => (requests ? hits / requests : null),
    describe: ({ hits, requests }) => `${count(hits)} of ${count(requests)}`,
  },
  {
    title: "Errors", color: "fail", format: percent, minScale: 0.01,
    measure: ({ errors, requests }) => (requests ? errors / requests : null),
    describe: ({ errors }) => `${count(errors)} with status 5xx`,
  },
  {
    title: "Latency of a miss", color: "miss", format: ms, minScale: 1,
    measure: ({ micros, misses }) => (misses ? micros / misses / 1000 : null),
    describe: ({ misses }) => `mean of ${many(misses, "miss", "misses")}`,
  },
];

/** @param {number} seconds */
const formatTime = (seconds) => new Date(seconds * 1000).toLocaleTimeString("en-GB", { timeStyle: "short" });

/**
 * @param {Minute[]} minutes
 * @param {number} at
 */
function sumMinutes(minutes, at) {
  const sum = { at, requests: 0, hits: 0, errors: 0, misses: 0, micros: 0 };
  for (const { totals } of minutes) {
    sum.requests += totals.requests;
    sum.hits += totals.hits;
    sum.errors += totals.errors;
    sum.micros += totals.miss_micros;
    for (const misses of Object.values(totals.causes)) sum.misses += misses;
  }
  return sum;
}

/**
 * The next of 1, 2, 5, 10, 20 and so on, so that the scale rarely changes.
 * @param {number} value
 */
function roundScale(value) {
  const power = 10 ** Math.floor(Math.log10(value));
  return power * ([1, 2, 5].find((step) => step * power >= value) ?? 10);
}

/**
 * @param {Metric} metric
 * @param {(move: (cursor: number, length: number) => number | null) => void} moveCursor
 */
function createChart({ title, color, measure, format, describe, minScale }, moveCursor) {
  const figure = h("b", { class: "share" }), note = h("p", { class: "quiet" }), scale = h("small");
  const axis = h("p", { class: "axis", "aria-hidden": "true" });
  const bars = s("path", { class: color }), mark = s("path", { class: "cursor" });
  const drawing = s("svg", { preserveAspectRatio: "none", "aria-hidden": "true" }, mark, bars);
  /** @type {Record<string, (cursor: number, length: number) => number | null>} */
  const keys = { ArrowLeft: (at) => at - 1, ArrowRight: (at) => at + 1, Home: () => 0, End: (_, length) => length, Escape: () => null };
  const followPointer = (/** @type {PointerEvent} */ { clientX }) => {
    const { left, width } = plot.getBoundingClientRect();
    moveCursor((_, length) => Math.floor(((clientX - left) / width) * length));
  };
  const plot = h("div", {
    class: "plot", tabindex: 0, role: "slider", "aria-label": `${title} over time`, "aria-valuemin": 0,
    pointermove: followPointer, pointerdown: followPointer, blur: () => moveCursor(() => null),
    pointerleave: (/** @type {PointerEvent} */ event) => event.pointerType === "touch" || moveCursor(() => null),
    keydown: (/** @type {KeyboardEvent} */ event) => {
      if (!Object.hasOwn(keys, event.key) || event.altKey) return;
      event.preventDefault();
      moveCursor(keys[event.key]);
    },
  }, drawing);
  /**
   * @param {Bucket[]} buckets
   * @param {number | null} cursor
   * @param {Bucket} shown The bucket at the cursor, or the whole period.
   * @param {string} when
   */
  const show = (buckets, cursor, shown, when) => {
    const values = buckets.map(measure), top = roundScale(Math.max(minScale, ...values.map(Number)));
    drawing.setAttribute("viewBox", `0 0 ${buckets.length} 100`);
    bars.setAttribute("d", values.map((value, x) => (value ? `M${x + 0.1} 100v-${Math.max(1.5, (100 * value) / top).toFixed(1)}h.8V100z` : "")).join(""));
    mark.setAttribute("d", cursor === null ? "" : `M${cursor - 0.2} 0h1.4V100h-1.4z`);
    figure.textContent = format(measure(shown));
    figure.className = measure(shown) ? `share ${color}` : "share";
    note.textContent = `${when}: ${shown.requests ? describe(shown) : "no requests"}`;
    scale.textContent = format(top).replace(".0 ", " ");
    axis.replaceChildren(...[formatTime(buckets[0].at), formatTime(buckets[buckets.length / 2].at), "now"].map((text) => h("span", {}, text)));
    plot.setAttribute("aria-valuemax", buckets.length - 1);
    plot.setAttribute("aria-valuenow", cursor ?? buckets.length - 1);
    plot.setAttribute("aria-valuetext", `${figure.textContent}, ${note.textContent}`);
  };
  return { element: h("section", { class: "metric" }, h("h2", {}, title), figure, note, scale, plot, axis), show };
}

export function createCharts() {
  /** @type {Minute[]} */
  let minutes = [];
  /** @type {number | null} */
  let cursor = null;
  let period = "hour", isChosen = false;
  const charts = METRICS.map((metric) => createChart(metric, (move) => {
    const length = PERIODS[period].buckets, next = move(cursor ?? length, length);
    cursor = next === null ? null : Math.max(0, Math.min(length - 1, next));
    draw();
  }));
  const draw = () => {
    const { buckets: length, seconds, label } = PERIODS[period];
    const now = Math.max(Date.now() / 1000, minutes.at(-1)?.at ?? 0); // the browser's clock may be late
    const start = (Math.floor(now / seconds) - length + 1) * seconds;
    /** @type {Minute[][]} */
    const groups = Array.from({ length }, () => []);
    for (const minute of minutes) groups[Math.floor((minute.at - start) / seconds)]?.push(minute);
    const buckets = groups.map((group, index) => sumMinutes(group, start + index * seconds));
    const shown = cursor === null ? sumMinutes(groups.flat(), start) : buckets[cursor];
    const when = cursor === null ? `Last ${label.toLowerCase()}` : `${formatTime(shown.at)}–${formatTime(shown.at + seconds)}`;
    for (const chart of charts) chart.show(buckets, cursor, shown, when);
  };
  const options = Object.entries(PERIODS).map(([name, { label }]) => [name, label]);
  const periods = choice("Charts", "period", options, period, (/** @type {string} */ name) => {
    [period, isChosen, cursor] = [name, true, null];
    draw();
  });
  /** @param {Minute[]} history */
  const show = (history) => {
    minutes = history;
    if (!isChosen) {
      const age = minutes.length ? Date.now() / 1000 - minutes[0].at : 0;
      period = Object.keys(PERIODS).find((name) => PERIODS[name].buckets * PERIODS[name].seconds > age) ?? "day";
      periods.querySelector(`[value=${period}]`).checked = true;
    }
    if (cursor !== null) cursor = Math.min(cursor, PERIODS[period].buckets - 1);
    draw();
  };
  return { element: h("div", { class: "metrics" }, charts.map(({ element }) => element)), periods, show };
}
