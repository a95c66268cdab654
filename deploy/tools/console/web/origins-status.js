// The health of one origin, from what its edges report: address, status, last error and breakers.

import { count, h } from "./draw.js";
import { live } from "./live.js";
import { formatSince, getHealth, getReport } from "./problems.js";
import { setText } from "./traffic-common.js";

/**
 * @typedef {object} Origin As one edge sees it.
 * @property {string} name
 * @property {string} [address]
 * @property {boolean} shield
 * @property {{ state: string }} breaker
 * @property {number} requests
 * @property {number} failures
 * @property {{ message: string, at: number } | null} [last_error]
 * @typedef {{ name: string, edges: { name: string, of: Origin }[] }} Group
 */

const STATES = ["open", "half-open", "ramping-up", "closed"];

/** @type {Record<string, string>} */
const TONES = { failing: "critical", partly_reachable: "warning", doubtful: "warning", healthy: "ok" };

/** @param {string} origin */
const findHealth = (origin) => getReport()?.origins.find(({ name }) => name === origin);

/** @type {(origin: string, edge: string) => boolean} */
export const isFailing = (origin, edge) => findHealth(origin)?.failing_edges.includes(edge) ?? false;

/**
 * The worst come first.
 * @type {(edges: { edge: string, origins: Origin[] }[]) => Group[]}
 */
export function groupOrigins(edges) {
  /** @type {Map<string, Group>} */
  const groups = new Map();
  for (const { edge, origins } of edges) {
    for (const of of origins) groups.set(of.name, { name: of.name, edges: [...groups.get(of.name)?.edges ?? [], { name: edge, of }] });
  }
  const ranks = new Map(getReport()?.origins.map(({ name }, rank) => [name, rank]));
  return [...groups.values()].sort((one, other) => (ranks.get(one.name) ?? ranks.size) - (ranks.get(other.name) ?? ranks.size));
}

/** @type {(group: Group) => [string, string]} The tone and the text. */
function describeHealth({ name }) {
  const health = findHealth(name);
  if (!health || getHealth() === "unknown") return ["", "Not checked"];
  return [TONES[health.state] ?? "", health.since ? `${health.summary} since ${formatSince(health.since)}` : health.summary];
}

/** @param {Group} group */
function describeLastError({ edges }) {
  const errors = edges.flatMap(({ name, of }) => (of.last_error ? [{ name, ...of.last_error }] : []));
  const [last] = errors.sort((one, other) => other.at - one.at);
  if (last) return `${last.message} (${last.name}, ${formatSince(last.at)})`;
  return edges.every(({ of }) => of.address) ? "None" : "Unknown: upgrade the edges";
}

/**
 * Under `meridian up`, edges know only the proxies of their links, so the address of a node comes first.
 * @param {Group} group
 */
function describeAddress({ name, edges }) {
  /** @type {{ name: string, url: string }[]} */
  const nodes = Object(live.cluster).nodes ?? [];
  const url = nodes.find((node) => node.name === name)?.url;
  return url || [...new Set(edges.map(({ of }) => of.address).filter(Boolean))].join(", ") || "Unknown";
}

export function createOriginStatus() {
  const title = h("h2"), status = h("b", { class: "verdict" });
  const cells = { Address: h("dd"), "Last error": h("dd"), Breakers: h("dd"), Requests: h("dd") };
  const element = h("div", {}, h("header", {}, title, status), h("dl", {}, Object.entries(cells).map(([label, cell]) => [h("dt", {}, label), cell])));
  /** @type {(group: Group) => string} Returns the tone. */
  const show = (group) => {
    const views = group.edges.map(({ of }) => of), [tone, text] = describeHealth(group);
    const sum = (/** @type {"requests" | "failures"} */ key) => count(views.reduce((total, view) => total + view[key], 0));
    const states = STATES.map((state) => ({ state, edges: views.filter(({ breaker }) => breaker.state === state).length }));
    setText(title, views[0].shield ? `${group.name} (shield)` : group.name);
    setText(status, text);
    setText(cells.Address, describeAddress(group));
    setText(cells["Last error"], describeLastError(group));
    setText(cells.Breakers, states.filter(({ edges }) => edges).map(({ state, edges }) => `${edges} ${state}`).join(", "));
    setText(cells.Requests, `${sum("requests")} sent, ${sum("failures")} failed or blocked`);
    return tone;
  };
  return { element, show };
}
