// What the parts of the Sites page share.

import { h } from "./draw.js";
import { send } from "./live.js";

/**
 * @typedef {{ version: string, text: string }} Edit
 * @typedef {object} Site One open site.
 * @property {string} name
 * @property {AbortSignal} signal Aborts when it is closed or loaded again.
 * @property {() => Edit} getEdit
 * @property {() => string} findObstacle Why the edit cannot be used now.
 */

const TIMEOUT = 45_000; // a change waits for the edges, before and after it is written

/** What the list shows once, about the site that was just deleted. */
export const removal = { message: "" };

/** @type {(method: string, path: string, body?: unknown) => Promise<any>} */
export const call = (method, path, body) => send(method, path, body, { patience: TIMEOUT });

/** @param {string} text */
export const capitalize = (text) => text.charAt(0).toUpperCase() + text.slice(1);

/** @returns {HTMLElement} */
export const createStatus = () => h("p", { class: "status", role: "status" });

/** @type {(text: string, input: Element) => HTMLElement} */
export const labelInput = (text, input) => h("label", { class: "field" }, text, input);

/** @type {(columns: string[], rows: unknown[][]) => HTMLElement} */
export const drawTable = (columns, rows) => h("table", {},
  h("thead", {}, h("tr", {}, columns.map((name) => h("th", { scope: "col" }, name)))),
  h("tbody", {}, rows.map(([name, ...cells]) => h("tr", {}, h("th", { scope: "row" }, name), cells.map((cell) => h("td", {}, cell))))));

/** @param {string} diff */
export const drawDiff = (diff) => h("pre", { class: "diff", tabindex: 0 },
  diff.trimEnd().split("\n").map((line) => h({ "+": "ins", "-": "del", "@": "small" }[line[0]] ?? "span", {}, line)));
