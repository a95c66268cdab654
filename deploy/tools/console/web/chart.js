// The time series chart of all pages: stacked areas or lines, axes, a legend with totals, event marks and a tooltip.
// Only the data is SVG. Labels are HTML, so they keep their size at every width.

import { h, s } from "./draw.js";

/**
 * @typedef {object} Series
 * @property {string} key
 * @property {string} label
 * @property {string} color A class of charts.css.
 * @property {boolean} [isOptional] Left out while it has no value above zero.
 * @typedef {object} Step One interval of the time axis.
 * @property {number} from
 * @property {number} to
 * @property {Record<string, number | null | undefined>} values By the key of a series; null is a gap, not zero.
 * @typedef {{ at: number, kind: string, text: string }} Mark
 * @typedef {{ title: string, rows: Record<string, string[]>, note?: string }} Details The cells of a tooltip, by the key of a series.
 * @typedef {object} Data
 * @property {Step[]} steps Oldest first, without gaps.
 * @property {{ at: number, text: string }[]} ticks
 * @property {(index: number) => Details} describe
 * @property {Record<string, string>} [totals] For the legend.
 * @property {Mark[]} [marks]
 * @property {number} [completeFrom] Earlier data is missing or partial.
 * @property {number} [end] Of the time axis. Default: the end of the last step.
 * @typedef {object} Options
 * @property {string} title
 * @property {string} unit
 * @property {Series[]} series
 * @property {(value: number) => string} format For the value axis.
 * @property {"stack" | "lines" | "log"} type
 * @property {number} minTop The value axis reaches at least this far.
 * @typedef {{ ticks: number[], locate: (value: number) => number }} Scale `locate` gives percent from the top.
 */

const WIDTH = 1000;
const MAX_MARKS_IN_TOOLTIP = 4;

/** The time that the user points at. Charts that share a cursor all show it. */
export class Cursor extends EventTarget {
  /** @type {number | null} */
  at = null;
  /** @type {Element | null} The plot that shows the tooltip. */
  owner = null;

  /**
   * @param {number | null} at
   * @param {Element | null} owner
   */
  move(at, owner) {
    this.at = at;
    this.owner = owner;
    this.dispatchEvent(new Event("move"));
  }
}

/** @type {(max: number) => Scale} */
function buildLinearScale(max) {
  const power = 10 ** Math.floor(Math.log10(max / 4));
  const step = power * ([1, 2, 2.5, 5].find((factor) => factor * power >= max / 4) ?? 10);
  const length = Math.ceil(max / step - 1e-9);
  return { ticks: Array.from({ length: length + 1 }, (_, index) => index * step), locate: (value) => 100 - (100 * value) / (length * step) };
}

/** @type {(min: number, max: number) => Scale} */
function buildLogScale(min, max) {
  const high = Math.ceil(Math.log10(max));
  const low = Math.min(Math.floor(Math.log10(min)), high - 2);
  return {
    ticks: Array.from({ length: high - low + 1 }, (_, index) => 10 ** (low + index)),
    locate: (value) => 100 - (100 * Math.max(0, Math.log10(value) - low)) / (high - low),
  };
}

/** @type {(step: Step, series: Series[]) => number} */
const sumValues = ({ values }, series) => series.reduce((sum, { key }) => sum + (values[key] ?? 0), 0);

/** @type {(options: Options, steps: Step[]) => Scale} */
function buildScale({ type, series, minTop }, steps) {
  if (type === "stack") return buildLinearScale(Math.max(minTop, ...steps.map((step) => sumValues(step, series))));
  const values = steps.flatMap((step) => series.map(({ key }) => step.values[key] ?? 0)).filter((value) => value > 0);
  const max = Math.max(minTop, ...values);
  return type === "log" ? buildLogScale(Math.min(minTop, ...values), max) : buildLinearScale(max);
}

/** @typedef {(steps: Step[], series: Series[], x: (at: number) => number, y: (value: number) => number) => SVGElement[]} DrawSeries */

/** @type {DrawSeries} */
const drawStack = (steps, series, x, y) => series.map(({ key, color }, index) => {
  const bars = steps.filter(({ values }) => values[key]).map((step) => {
    const below = sumValues(step, series.slice(0, index));
    return `M${x(step.from)} ${y(below)}V${y(below + (step.values[key] ?? 0))}H${x(step.to)}V${y(below)}z`;
  });
  return s("path", { class: `area ${color}`, d: bars.join("") });
});

/** @type {DrawSeries} */
const drawLines = (steps, series, x, y) => series.map(({ key, color }) => {
  const parts = steps.map(({ from, to, values }, index) => {
    const value = values[key];
    if (value == null) return "";
    // A line starts with a short dash, so that a single value shows too.
    return steps[index - 1]?.values[key] == null ? `M${x((from + to) / 2) - 2} ${y(value)}h2` : `L${x((from + to) / 2)} ${y(value)}`;
  });
  return s("path", { class: `curve ${color}`, d: parts.join("") });
});

/**
 * The content security policy forbids style attributes, but not properties.
 * @type {(element: HTMLElement, percent: number) => HTMLElement}
 */
function place(element, percent) {
  element.style.setProperty("--at", `${percent}%`);
  return element;
}

/** @type {(color: string) => HTMLElement} */
const drawSwatch = (color) => h("i", { class: `swatch ${color}` });

/** @type {(kind: string) => HTMLElement} */
export const drawMarkIcon = (kind) => h("i", { class: "mark-icon", "data-kind": kind });

class Chart {
  #options;
  #cursor;
  /** @type {Data | null} */
  #data = null;
  /** @type {Series[]} */
  #series = [];
  #drawing = s("svg", { viewBox: `0 0 ${WIDTH} 100`, preserveAspectRatio: "none" });
  #labels = h("div");
  #band = h("i", { class: "band", hidden: true });
  #tooltip = h("div", { class: "tooltip", hidden: true });
  #legend = h("ul", { class: "keys" });
  #plot;

  /**
   * @param {Options} options
   * @param {Cursor} cursor
   */
  constructor(options, cursor) {
    const { title, unit, type } = options;
    this.#options = options;
    this.#cursor = cursor;
    const release = () => { if (cursor.owner === this.#plot) cursor.move(null, null); };
    const point = (/** @type {PointerEvent} */ event) => this.#followPointer(event);
    this.#plot = h("div", {
      class: "plot", tabindex: 0, role: "slider", "aria-label": `${title} over time`, "aria-valuemin": 0,
      pointermove: point, pointerdown: point, blur: release,
      pointerleave: (/** @type {PointerEvent} */ event) => event.pointerType === "touch" || release(),
      focus: () => cursor.owner === this.#plot || this.#select(Infinity),
      keydown: (/** @type {KeyboardEvent} */ event) => this.#followKey(event),
    }, this.#labels, this.#drawing, this.#band, this.#tooltip);
    this.element = h("section", { class: "chart", "data-type": type }, h("h2", {}, title, " ", h("small", {}, unit)), this.#plot, this.#legend);
    cursor.addEventListener("move", () => this.#drawCursor());
  }

  /** @param {Data} data */
  show(data) {
    const { type, format } = this.#options, { steps, ticks, totals = {}, marks = [], completeFrom = -Infinity } = data;
    this.#data = data;
    this.#series = this.#options.series.filter(({ key, isOptional }) => !isOptional || steps.some(({ values }) => values[key]));
    const scale = buildScale(this.#options, steps);
    const x = (/** @type {number} */ at) => Math.round(this.#locate(at) * WIDTH) / 100;
    const y = (/** @type {number} */ value) => Math.round(scale.locate(value) * 100) / 100;
    const isInside = (/** @type {{ at: number }} */ { at }) => this.#locate(at) >= 0 && this.#locate(at) <= 100;
    const missing = Math.min(100, this.#locate(completeFrom));
    this.#drawing.replaceChildren(...(type === "stack" ? drawStack : drawLines)(steps, this.#series, x, y));
    this.#labels.replaceChildren(
      missing > 0 ? place(h("span", { class: "incomplete" }, missing > 35 && "No data, or partial"), missing) : "",
      ...scale.ticks.map((value) => place(h("span", { class: "y-tick" }, h("span", {}, format(value))), y(value))),
      ...ticks.filter(isInside).map(({ at, text }) => place(h("span", { class: "x-tick" }, text), this.#locate(at))),
      ...marks.filter(isInside).map(({ at, kind }) => place(h("span", { class: "event-mark" }, drawMarkIcon(kind)), this.#locate(at))));
    this.#legend.replaceChildren(...this.#series.map(({ key, label, color }) => h("li", {}, drawSwatch(color), label, " ", h("b", {}, totals[key]))));
    this.#drawCursor();
  }

  /** @returns {[number, number]} */
  #getRange() {
    const steps = this.#data?.steps ?? [];
    return [steps[0]?.from ?? 0, this.#data?.end ?? steps.at(-1)?.to ?? 1];
  }

  /** @param {number} at */
  #locate(at) {
    const [start, end] = this.#getRange();
    return (100 * (at - start)) / (end - start);
  }

  /** The step at the cursor, or the nearest one; -1 if there is none. */
  #findIndex() {
    const { at } = this.#cursor, steps = this.#data?.steps ?? [];
    return at === null || steps.length === 0 ? -1 : Math.max(0, steps.findLastIndex(({ from }) => from <= at));
  }

  /** @param {number} index */
  #select(index) {
    const steps = this.#data?.steps ?? [];
    this.#cursor.move(steps[Math.max(0, Math.min(steps.length - 1, index))]?.from ?? null, this.#plot);
  }

  /** @param {PointerEvent} event */
  #followPointer({ clientX }) {
    const { left, width } = this.#plot.getBoundingClientRect(), [start, end] = this.#getRange();
    this.#cursor.move(start + ((clientX - left) / width) * (end - start), this.#plot);
  }

  /** @param {KeyboardEvent} event */
  #followKey(event) {
    if (event.key === "Escape") return this.#cursor.move(null, null);
    const index = this.#cursor.at === null ? Infinity : this.#findIndex();
    const target = { ArrowLeft: index - 1, ArrowRight: index + 1, PageDown: index - 10, PageUp: index + 10, Home: 0, End: Infinity }[event.key];
    if (target === undefined || event.altKey) return;
    event.preventDefault();
    this.#select(target);
  }

  #drawCursor() {
    const index = this.#findIndex(), last = Math.max(0, (this.#data?.steps.length ?? 0) - 1);
    this.#band.hidden = index < 0;
    this.#tooltip.hidden = index < 0 || this.#cursor.owner !== this.#plot;
    this.#plot.setAttribute("aria-valuemax", last);
    this.#plot.setAttribute("aria-valuenow", index < 0 ? last : index);
    if (!this.#data || index < 0) return;
    const { from, to } = this.#data.steps[index];
    place(this.#band, this.#locate(from)).style.width = `${this.#locate(to) - this.#locate(from)}%`;
    if (!this.#tooltip.hidden) this.#drawTooltip(this.#data, index);
  }

  /**
   * @param {Data} data
   * @param {number} index
   */
  #drawTooltip({ steps, describe, marks = [], completeFrom = -Infinity }, index) {
    const { from, to } = steps[index], { title, rows, note } = describe(index), tooltip = this.#tooltip;
    const events = marks.filter(({ at }) => at >= from && at < to), hidden = events.length - MAX_MARKS_IN_TOOLTIP;
    tooltip.replaceChildren(h("b", {}, title),
      h("table", {}, this.#series.map(({ key, label, color }) =>
        h("tr", {}, h("th", {}, drawSwatch(color), label), rows[key].map((text) => h("td", {}, text))))),
      ...[note, from < completeFrom && "Data is missing or partial."].filter(Boolean).map((text) => h("p", { class: "quiet" }, text)),
      ...events.slice(0, MAX_MARKS_IN_TOOLTIP).map(({ kind, text }) => h("p", {}, drawMarkIcon(kind), text)),
      hidden > 0 ? h("p", {}, `and ${hidden} more`) : "");
    // Next to the cursor, on the side with more room, and inside the window.
    const { left, width } = this.#plot.getBoundingClientRect(), x = (this.#locate((from + to) / 2) * width) / 100;
    const wanted = x > width / 2 ? x - tooltip.offsetWidth - 14 : x + 14;
    tooltip.style.left = `${Math.max(4 - left, Math.min(wanted, width - tooltip.offsetWidth))}px`;
    this.#plot.setAttribute("aria-valuetext", tooltip.innerText);
  }
}

/** @type {(options: Options, cursor: Cursor) => Chart} */
export const createChart = (options, cursor) => new Chart(options, cursor);

/**
 * A number with up to three significant digits and an SI prefix: "1.25 k".
 * @type {(value: number, unit?: string) => string}
 */
export function formatMetric(value, unit = "") {
  const rounded = Number(value.toPrecision(3)), power = Math.min(4, Math.max(0, Math.floor(Math.log10(rounded) / 3)));
  return `${Number((rounded / 1000 ** power).toPrecision(3))} ${["", "k", "M", "G", "T"][power]}${unit}`.trim();
}
