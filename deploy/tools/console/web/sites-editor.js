// The text of a site with line numbers, and its errors and diff while it is typed.

import { h } from "./draw.js";
import { refresh } from "./parts.js";
import { call, drawDiff } from "./sites-common.js";

/**
 * @typedef {import("./sites-common.js").Edit} Edit
 * @typedef {{ line: number | null, message: string }} Finding
 * @typedef {{ errors: Finding[], warnings: Finding[], diff: string }} Check
 */

const CHECK_DELAY = 250, RETRY_DELAY = 3000;

/** @type {Map<string, Edit & { diff?: string }>} Unsaved edits by site. They may have secrets, so they stay in memory. */
export const drafts = new Map();
addEventListener("beforeunload", (event) => { if (drafts.size > 0) event.preventDefault(); });

/** @type {(area: HTMLTextAreaElement, finding: Finding, isError: boolean) => HTMLElement} */
function drawFinding(area, { line, message }, isError) {
  const click = () => {
    const lines = area.value.split("\n").slice(0, line ?? 1), end = lines.join("\n").length;
    area.setSelectionRange(end - lines[lines.length - 1].length, end);
    area.focus();
    area.scrollTop = (lines.length - 3) * parseFloat(getComputedStyle(area).lineHeight);
  };
  return h("li", { class: isError ? "fail" : "miss" }, isError ? "✕ " : "Warning: ",
    line && [h("button", { type: "button", class: "opens", click }, `Line ${line}`), message.startsWith("is ") ? " " : ": "], message);
}

/**
 * @param {string} name
 * @param {Edit} stored
 * @param {AbortSignal} signal
 */
export function createEditor(name, stored, signal) {
  const { version, text } = drafts.get(name) ?? stored;
  /** @type {HTMLTextAreaElement} */
  const area = h("textarea", { "aria-label": "Site file", wrap: "off", spellcheck: "false", autocapitalize: "off", autocomplete: "off" }, text);
  const gutter = h("div", { class: "gutter", "aria-hidden": "true" }), findings = h("ul", { class: "findings", "aria-live": "polite" }), changes = h("div");
  let timer = 0, shown = "", obstacle = "", checking = Promise.resolve();
  const getEdit = () => ({ version, text: area.value });
  /** @param {Finding[]} errors */
  const numberLines = (errors) => {
    const lines = area.value.split("\n");
    area.rows = Math.max(12, lines.length + 1);
    gutter.replaceChildren(...lines.map((_, index) => h(errors.some(({ line }) => line === index + 1) ? "mark" : "div", {}, index + 1)));
    gutter.scrollTop = area.scrollTop;
  };
  /** @param {Check} result */
  const show = ({ errors, warnings, diff }) => {
    obstacle = errors.length > 0 ? "Correct the errors first." : diff ? "" : "No changes.";
    numberLines(errors);
    area.ariaInvalid = String(errors.length > 0);
    findings.replaceChildren(...[...errors, ...warnings].map((one) => drawFinding(area, one, errors.includes(one))));
    changes.replaceChildren(diff ? drawDiff(diff) : h("p", { class: "quiet" }, obstacle));
    refresh();
  };
  const check = async () => {
    if (signal.aborted) return;
    if (area.readOnly || document.hidden) return checkAfter(CHECK_DELAY); // read-only: a change is under way
    const edit = getEdit(), result = await call("POST", `/v1/sites/${name}/check`, edit).catch((error) => error);
    if (edit.text !== area.value || signal.aborted) return;
    if (result.errors) {
      if (drafts.has(name)) drafts.set(name, { ...getEdit(), diff: result.diff });
      // What the edges have found may go without an edit, as when another site gives up a host.
      if (result.errors.length + result.warnings.length > 0) checkAfter(RETRY_DELAY);
      if (JSON.stringify(result) !== shown) show(result);
      shown = JSON.stringify(result);
      return;
    }
    shown = "";
    obstacle = changes.textContent = `Cannot check the file: ${result.message}.`;
    checkAfter(RETRY_DELAY);
  };
  /** @param {number} delay */
  const checkAfter = (delay) => {
    clearTimeout(timer);
    timer = window.setTimeout(() => { checking = Promise.all([checking, check()]).then(() => undefined); }, delay);
  };
  const scheduleCheck = () => {
    obstacle = "The file is being checked.";
    shown = "";
    numberLines([]);
    checkAfter(CHECK_DELAY);
    refresh();
  };
  area.addEventListener("scroll", () => { gutter.scrollTop = area.scrollTop; });
  area.addEventListener("input", () => {
    if (area.value === stored.text) drafts.delete(name); else drafts.set(name, getEdit());
    scheduleCheck();
  });
  scheduleCheck();
  const element = h("section", {}, h("h2", {}, "Site file"), h("div", { class: "editor" }, gutter, area), findings,
    h("small", {}, "A ", h("code", {}, "(secret …)"), " keeps its stored value; type over it to change it. Comments are saved as plain text."));
  return { element, changes, area, getEdit, findObstacle: () => obstacle, awaitChecks: () => checking };
}
