// Drains of regions and of single edges. They are separate: undraining a region leaves an edge that was drained by name.

import { many } from "./draw.js";
import { edgesOf } from "./figures.js";
import { at, live, send } from "./live.js";
import { quoted } from "./parts.js";

/**
 * @typedef {{ name: string, region: string, drained?: boolean }} Edge
 * @typedef {{ text: string, command: string, click: () => Promise<unknown> }} Step
 */

/** @type {(path: string, isDrain: boolean) => Promise<unknown>} */
const putIntent = (path, isDrain) => send("PUT", at("control", path), { state: isDrain ? "drained" : "active" });

/** @param {string} code */
function isRegionDrained(code) {
  /** @type {{ region: string, intent: string }[]} */
  const regions = /** @type {any} */ (live.cluster)?.regions ?? [];
  return regions.some(({ region, intent }) => region === code && intent === "drained");
}

/** @type {(code: string) => Edge[]} */
const listDrainedEdges = (code) => edgesOf(code).filter((/** @type {Edge} */ { drained }) => drained);

/** @type {(code: string) => Step} */
function planRegionStep(code) {
  const isDrain = !isRegionDrained(code);
  return {
    text: isDrain ? "Drain: no new clients" : "Undrain: accept clients again",
    command: `meridian region ${quoted(code)} ${isDrain ? "drain" : "undrain"}`,
    click: () => putIntent(`v1/regions/${encodeURIComponent(code)}/intent`, isDrain),
  };
}

/**
 * What drains an edge, or brings its clients back.
 * @type {(edge: Edge) => Step}
 */
export function planEdgeStep({ name, region, drained }) {
  if (isRegionDrained(region)) return { ...planRegionStep(region), text: "Undrain region" };
  return {
    text: drained ? "Undrain" : "Drain",
    command: `meridian node ${drained ? "undrain" : "drain"} ${quoted(name)}`,
    click: () => putIntent(`v1/edges/${encodeURIComponent(name)}/intent`, !drained),
  };
}

/** @type {(code: string) => Step[]} */
export function listRegionSteps(code) {
  const edges = isRegionDrained(code) ? [] : listDrainedEdges(code);
  return [planRegionStep(code), ...edges.map((edge) => ({ ...planEdgeStep(edge), text: `Undrain ${edge.name}` }))];
}

/**
 * Empty if nothing in the region is drained.
 * @param {string} code
 */
export function describeDrain(code) {
  if (isRegionDrained(code)) return "drained: no new clients";
  const drained = listDrainedEdges(code).length;
  return drained ? `${drained} of ${many(edgesOf(code).length, "edge")} drained` : "";
}
