// A row of key figures, each with a label and a note.

import { DASH, count, h, keep, percent } from "./draw.js";

/**
 * @typedef {object} Stat
 * @property {string} label
 * @property {string} value
 * @property {string} note
 * @property {string} [href] Makes the note a link.
 * @property {string | false} [tone] `hit`, `warning` or `critical`.
 */

/**
 * Low rates keep a decimal, so that a few requests do not read as none.
 * @param {number} rate
 */
export const formatRate = (rate) => (rate < 10 ? String(Math.round(rate * 10) / 10) : count(rate));

/** @type {(errors: number, requests: number) => string} */
export const formatErrorRate = (errors, requests) => (!requests ? DASH : errors > 0 && errors < requests / 1000 ? "< 0.1 %" : percent(errors / requests));

/**
 * Every busy site has some errors, so they stand out only from 1 %.
 * @type {(counts: { errors: number, requests: number }) => boolean}
 */
export const hasManyErrors = ({ errors, requests }) => errors > 0 && errors >= requests / 100;

/** @param {Stat} first */
function createStat({ label }) {
  const figure = h("b"), link = h("a"), element = h("li", {}, h("span", {}, label), figure, h("small", {}, link));
  return { element, show(/** @type {Stat} */ { value, note, href, tone }) {
    element.dataset.tone = tone || "";
    figure.textContent = value;
    link.textContent = note;
    if (href) link.href = href; else link.removeAttribute("href");
  } };
}

export function createStats() {
  const element = h("ul", { class: "stats" });
  /** @type {(stats: Stat[]) => void} */
  const show = keep(element, (/** @type {Stat} */ { label }) => label, createStat);
  return { element, show };
}
