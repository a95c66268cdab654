// A register with several values: what differs between them, what the edges use meanwhile, and what each choice drops.

import { clock, h } from "./draw.js";
import { at, send } from "./live.js";
import { createAction, quoted } from "./parts.js";

/**
 * @typedef {{ value?: unknown, removed?: boolean, by: string, at: string, replica: string }} Sibling
 * @typedef {{ key: string, siblings: Sibling[], effective?: unknown, etag: string }} Conflict
 * @typedef {Map<string, string>} Settings Each value as JSON, by its path.
 */

/** @type {(value: unknown, path?: string) => [string, string][]} Lists of plain values stay whole. */
function listSettings(value, path = "") {
  if (value === undefined) return [];
  const isTable = (/** @type {unknown} */ one) => typeof one === "object" && one !== null;
  if (!isTable(value) || (Array.isArray(value) && !value.some(isTable))) return [[path, JSON.stringify(value)]];
  const extend = (/** @type {string} */ key) => (Array.isArray(value) ? `${path}[${key}]` : path ? `${path}.${key}` : key);
  return Object.entries(Object(value)).flatMap(([key, inner]) => listSettings(inner, extend(key)));
}

/** @type {(path: string, value: string | undefined) => string} */
const formatSetting = (path, value = "not set") => (path ? `${path} = ${value}` : value);

/** @type {(paths: string[], own: Settings) => HTMLElement} */
const drawDifferences = (paths, own) => h("p", { class: "differences" }, paths.map((path) => h("mark", {}, formatSetting(path, own.get(path)))));

/** @type {(paths: string[], own: Settings, all: Settings[]) => string} */
function describeLoss(paths, own, all) {
  const lost = all.flatMap((other) => paths.filter((path) => other.has(path) && other.get(path) !== own.get(path)).map((path) => formatSetting(path, other.get(path))));
  return lost.length > 0 ? `Choosing it drops: ${[...new Set(lost)].join("; ")}` : "Choosing it drops no setting of the others.";
}

/** @type {(conflict: Conflict, told: Element) => HTMLElement} */
export function drawConflict({ key, siblings, effective, etag }, told) {
  const all = siblings.map(({ value }) => new Map(listSettings(value))), used = new Map(listSettings(effective));
  const paths = [...new Set(all.flatMap((one) => [...one.keys()]))].filter((path) => new Set(all.map((one) => one.get(path))).size > 1);
  const usedIndex = all.findIndex((one) => paths.every((path) => one.get(path) === used.get(path)));
  const target = at("control", `v1/conflicts/${key.split("/").map(encodeURIComponent).join("/")}/resolve`);
  /** @type {(sibling: Sibling, index: number) => HTMLElement} */
  const drawSibling = ({ value = null, removed, by, at: when, replica }, index) => {
    const command = `meridian config resolve ${quoted(key)} ${quoted(JSON.stringify(value))}`;
    const click = () => send("POST", target, { value }, Object({ "If-Match": etag }));
    return h("li", {}, removed ? h("p", {}, "removed") : drawDifferences(paths, all[index]),
      h("p", { class: "quiet" }, `Written by ${by} at ${replica}, ${clock(when)}.`, index === usedIndex && " Edges use it until one is chosen."),
      !removed && [h("p", {}, describeLoss(paths, all[index], all)),
        h("details", {}, h("summary", {}, "The whole value"), h("pre", {}, JSON.stringify(value, null, 1))),
        createAction("Choose", { command, click, told })]);
  };
  const meanwhile = effective === undefined ? h("p", {}, "Edges use none of them until one is chosen.")
    : [h("p", {}, "Until one is chosen, edges use a mix of them:"), drawDifferences(paths, used)];
  return h("section", { class: "conflict" }, h("h3", {}, `${key} has ${siblings.length} values`),
    h("p", { class: "quiet" }, "Only what differs is shown."), h("ul", {}, siblings.map(drawSibling)), usedIndex < 0 && meanwhile);
}
