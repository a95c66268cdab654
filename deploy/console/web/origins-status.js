// The health of one origin, from what its edges report: address, status, last error and breakers.

import { count, h, many } from "./draw.js";
import { live } from "./live.js";
import { formatSince, listProblems } from "./problems.js";
import { setText } from "./traffic-common.js";

/**
 * @typedef {object} Origin As one edge sees it.
 * @property {string} name
 * @property {string} [address]
 * @property {boolean} shield
 * @property {boolean} up
 * @property {{ state: string }} breaker
 * @property {number} requests
 * @property {number} failures
 * @property {{ message: string, at: number } | null} [last_error]
 * @property {number | null} [failing_since]
 * @typedef {{ name: string, edges: { name: string, of: Origin }[] }} Group
 */

const STATES = ["open", "half-open", "ramping-up", "closed"];

/** @param {Origin} origin */
export const isFailing = ({ up, breaker, failing_since: since }) => !up || Boolean(since) || breaker.state === "open" || breaker.state === "half-open";

/** @param {Group} group */
const countFailing = ({ edges }) => edges.filter(({ of }) => isFailing(of)).length;

/**
 * The failing origins come first.
 * @type {(edges: { edge: string, origins: Origin[] }[]) => Group[]}
 */
export function groupOrigins(edges) {
  /** @type {Map<string, Group>} */
  const groups = new Map();
  for (const { edge, origins } of edges) {
    for (const of of origins) groups.set(of.name, { name: of.name, edges: [...groups.get(of.name)?.edges ?? [], { name: edge, of }] });
  }
  return [...groups.values()].sort((one, other) => Math.sign(countFailing(other)) - Math.sign(countFailing(one)));
}

/** @type {(group: Group) => [string, string]} The tone and the text. */
function judgeOrigin(group) {
  const { name, edges } = group, failing = countFailing(group);
  const problem = listProblems().find(({ affected }) => affected.kind === "origin" && affected.name === name);
  const start = Math.min(problem?.since ?? Infinity, ...edges.map(({ of }) => of.failing_since ?? Infinity));
  const since = Number.isFinite(start) ? ` since ${formatSince(start)}` : "";
  if (failing > 0) return ["critical", `Failing at ${failing} of ${many(edges.length, "edge")}${since}`];
  if (problem) return [problem.severity, `Failing${since}`];
  return edges.some(({ of }) => of.requests > 0) ? ["ok", "Healthy"] : ["", "No requests yet"];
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
    const views = group.edges.map(({ of }) => of), [tone, text] = judgeOrigin(group);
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
