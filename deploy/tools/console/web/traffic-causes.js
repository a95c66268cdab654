// Why requests miss: each cause with its share, and the advice to copy.

import { h, keep, many, percent } from "./draw.js";
import { CAUSES, createLinkButton, setText } from "./traffic-common.js";

/**
 * @typedef {import("./traffic-common.js").CauseRow} CauseRow
 * @typedef {import("./traffic-common.js").Report} Report
 * @typedef {import("./traffic-common.js").ShowRequests} ShowRequests
 */

/** Causes after these are shown on request, unless they have advice. */
const FIRST_ROWS = 7;

/**
 * One setting can cure several causes. It is offered once, because pasting it twice is invalid TOML.
 * @param {CauseRow[]} rows
 */
const removeRepeatedAdvice = (rows) => rows.map((row) => (row.advice && rows.find(({ advice }) => advice === row.advice) !== row
  ? { ...row, advice: null, hint: "The advice above covers this too." } : row));

/**
 * Most advice changes cache keys, which drops the pages that are still served.
 * @param {CauseRow} row
 */
const withholdAdvice = (row) => (row.remedy && row.remedy !== "tune"
  ? { ...row, advice: null, hint: "No advice while an origin is failing: a change can empty the cache. The Outage page shows what helps now." } : row);

/**
 * @param {HTMLElement} advice
 * @param {HTMLElement} status
 */
export async function copyAdvice(advice, status, next = "Add it to the end of the site file, and check it with meridian site try.") {
  try {
    await navigator.clipboard.writeText(advice.textContent ?? "");
    status.textContent = `Copied. ${next}`;
  } catch {
    // Browsers offer no clipboard to a console that is shared over plain HTTP.
    getSelection()?.selectAllChildren(advice);
    status.textContent = "Selected. Copy it with the keyboard or the context menu.";
  }
}

/**
 * @param {CauseRow} first
 * @param {ShowRequests} showRequests
 */
function createRow({ cause }, showRequests) {
  const share = h("b"), requests = h("small"), summary = h("p"), hint = h("p", { class: "quiet" }), bar = h("i", { class: cause === "failed" ? "amount fail" : "amount miss" });
  const advice = h("pre"), status = h("p", { class: "quiet", role: "status" }), name = CAUSES[cause] ?? cause;
  const copy = h("button", { type: "button", "aria-label": `Copy the advice for ${name}`, click: () => copyAdvice(advice, status) }, "Copy");
  const box = h("div", { class: "advice" }, advice, copy), opener = createLinkButton(name, () => showRequests({ cause }));
  opener.title = "Show live requests with this cause";
  const element = h("li", {}, share, h("div", {}, h("h3", {}, opener, requests), bar, summary, hint, box, status));
  return { element, show(/** @type {CauseRow} */ row) {
    setText(share, row.share < 0.001 ? "< 0.1 %" : percent(row.share));
    setText(requests, many(row.requests, "request"));
    setText(summary, row.summary);
    setText(hint, row.hint ?? "");
    if (advice.textContent !== (row.advice ?? "")) status.textContent = "";
    setText(advice, row.advice ?? "");
    box.hidden = !row.advice;
    bar.style.setProperty("--share", row.share);
  } };
}

/** @param {ShowRequests} showRequests */
export function createCauses(showRequests) {
  const list = h("ol", { class: "causes" }), note = h("p", { class: "quiet" }), command = h("code");
  const fill = keep(list, (/** @type {CauseRow} */ row) => `${row.cause} ${row.detail}`, (/** @type {CauseRow} */ row) => createRow(row, showRequests));
  /** @type {CauseRow[]} */
  let rows = [];
  let isExpanded = false;
  const more = createLinkButton("", () => { isExpanded = !isExpanded; draw(); });
  const draw = () => {
    const main = rows.filter(({ advice }, index) => advice || index < FIRST_ROWS);
    const focused = list.contains(document.activeElement) ? document.activeElement : null;
    fill(isExpanded ? rows : main);
    if (focused instanceof HTMLElement) focused.focus({ preventScroll: true }); // a row that moves loses the focus
    setText(more, isExpanded ? "Show fewer causes" : `Show ${many(rows.length - main.length, "smaller cause")}`);
    more.hidden = rows.length === main.length;
  };
  /**
   * @param {Report} report
   * @param {string} siteArgument
   */
  const show = (report, siteArgument) => {
    rows = report.is_origin_down ? report.causes.map(withholdAdvice) : removeRepeatedAdvice(report.causes);
    draw();
    setText(note, [
      report.causes.length ? "Shares of all requests." : "No request has missed the cache.",
      report.local > 0 && `The edges answered ${percent(report.local / report.requests)} themselves: redirects, denials and functions.`,
      !report.site && report.causes.length > 0 && "Select a site to get advice.",
      !report.is_origin_down && report.causes.some(({ remedy }) => remedy === "tune") && "For rules about TTLs and cookies, run meridian tune with the URL of the origin.",
    ].filter(Boolean).join(" "));
    setText(command, `meridian traffic misses${siteArgument}`);
  };
  return { element: h("section", {}, h("h2", {}, "Cache misses by cause"), note, list, h("p", {}, more), h("p", { class: "terminal" }, command)), show };
}
