// The problems of `meridian status --check`: the banner on every page, and what other pages mark.

import { clock, h, keep, many } from "./draw.js";
import { get, live, watch } from "./live.js";
import { setText } from "./traffic-common.js";

/**
 * @typedef {object} Problem
 * @property {string} code
 * @property {"critical" | "warning"} severity
 * @property {string} title
 * @property {string} effect
 * @property {{ waiting: number } | null} [impact]
 * @property {number} since
 * @property {boolean} since_exact
 * @property {{ kind: string, name: string, nodes: string[], site?: string | null }} affected
 * @property {{ from: string, to: string }[]} links
 * @property {string[]} nodes
 * @property {string} subject
 * @property {string} message
 * @property {{ page: string, label: string } | null} next
 * @typedef {{ name: string, state: string, summary: string, failing_edges: string[], since: number | null }} OriginHealth
 * @typedef {object} Report
 * @property {Problem[]} problems
 * @property {{ reach: "all" | "some" | "none" | "unknown", failed: number }} visitors
 * @property {OriginHealth[]} origins
 * @property {boolean} has_unchecked_origin
 */

const MAX_ROWS = 3;
const MAX_DETAILS = 50;
const MAX_NAMES = 5;
/** A hidden tab has no stream, but its title must still change. */
const HIDDEN_INTERVAL_MS = 15_000;

const ORIGIN_SYMPTOMS = ["server_errors", "serving_stale"];
const ORIGIN_CODES = ["origin_unhealthy", "breaker_open", "edge_without_origin"];
const QUORUM_CODES = ["no_quorum", "control_plane_down"];
const QUORUM_SYMPTOMS = ["control_unreachable", "purge_stream_lost", "purge_lag", "replica_unreachable"];
const DOWN_CODES = ["node_down", "edge_down", "edge_unreachable", "replica_unreachable"];
/** @type {Record<string, string>} Where the code itself is not plain enough. */
const SHORT_NAMES = {
  origin_unhealthy: "no origin", breaker_open: "no origin", edge_without_origin: "no origin",
  node_down: "down", edge_down: "no heartbeats", edge_unreachable: "unreachable", replica_unreachable: "unreachable",
  disk_off: "disk cache off", storage_failed: "disk full or failed", purge_stream_lost: "no purges", control_unreachable: "no control plane",
};

/** @type {Report | null} Null until the first answer. */
let reported = null;
/** @type {{ at: number, message: string } | null} Why the last check failed. */
let failure = null;

/** @type {(title: string, effect: string, at: number, message: string) => Problem} */
const describeBlindness = (title, effect, at, message) => ({
  code: "status_unknown", severity: "warning", title, effect, since: at / 1000, since_exact: true,
  affected: { kind: "console", name: "", nodes: [] }, links: [], nodes: [], subject: "", message, next: null,
});

/** All problems, worst first. That the page cannot know them comes before all. */
export function listProblems() {
  const effect = "The state of the cluster is unknown, and this page may be out of date. Retrying.";
  const own = live.state === "lost" ? [describeBlindness("The console does not answer", effect, live.heard || performance.timeOrigin, "")]
    : failure && live.state !== "locked" ? [describeBlindness("The health check fails", effect, failure.at, failure.message)] : [];
  return [...own, ...reported?.problems ?? []];
}

export const getReport = () => reported;

/** @returns {"unknown" | "ok" | "warning" | "critical"} */
export const getHealth = () => (live.state !== "live" || failure || !reported ? "unknown" : reported.problems[0]?.severity ?? "ok");

/** A replica that is cut off reports `no_quorum` too, but then the problem is its own. */
export const lacksQuorum = () => listProblems().some(({ code, affected }) => QUORUM_CODES.includes(code) && affected.kind === "cluster");

/**
 * The problems of a node itself, worst first; not those that it reports about others.
 * @param {{ name: string }} node
 */
export const findProblems = ({ name }) => listProblems().filter(({ affected }) => affected.nodes.includes(name));

/** @param {Problem} problem */
export const nameProblem = ({ code }) => (Object.hasOwn(SHORT_NAMES, code) ? SHORT_NAMES[code] : code.replaceAll("_", " "));

/** @type {(cause: Problem, other: Problem) => boolean} */
function explains(cause, other) {
  const { kind, name } = cause.affected;
  if (QUORUM_CODES.includes(cause.code)) {
    return [...QUORUM_CODES, ...QUORUM_SYMPTOMS].includes(other.code) || (other.affected.kind === "replica" && ["node_down", "not_ready"].includes(other.code));
  }
  const lacksOrigin = kind === "origin" || ORIGIN_CODES.includes(cause.code);
  if (lacksOrigin && ORIGIN_SYMPTOMS.includes(other.code)) return true;
  const isSame = kind === other.affected.kind && name === other.affected.name;
  if (isSame && lacksOrigin && ORIGIN_CODES.includes(other.code)) return true;
  return isSame && (kind === "origin" || DOWN_CODES.includes(cause.code) || other.code === "not_ready");
}

/** One problem for each failure: an origin that is down also opens breakers and causes errors. */
export function listFailures() {
  /** @type {Problem[]} */
  const failures = [];
  for (const problem of listProblems()) if (!failures.some((cause) => explains(cause, problem))) failures.push(problem);
  return failures;
}

/** @param {number} seconds */
export function formatSince(seconds) {
  const time = new Date(seconds * 1000);
  return time.toDateString() === new Date().toDateString() ? clock(time) : time.toLocaleString("en-GB", { dateStyle: "medium", timeStyle: "short" });
}

/** @param {Problem} problem */
const describeStart = ({ since, since_exact: isExact }) => `since ${isExact ? "" : "at least "}${formatSince(since)}`;

/** @param {Problem} problem */
const identify = ({ code, subject, affected }) => JSON.stringify([code, subject, affected.name]);

/** @param {Problem} problem */
function findNextPage({ next, affected: { site } }) {
  return site && ["sites", "traffic"].includes(next?.page ?? "") ? `#${next?.page}/${encodeURIComponent(site)}` : `#${next?.page}`;
}

function createRow() {
  const icon = h("i", { class: "alarm", role: "img" }), title = h("b"), start = h("span"), effect = h("p"), next = h("a");
  const element = h("li", {}, icon, h("div", {}, h("p", {}, title, " ", start), effect), next);
  return { element, show(/** @type {Problem} */ problem) {
    element.dataset.tone = icon.ariaLabel = problem.severity;
    setText(title, problem.title);
    setText(start, describeStart(problem) + (problem.code === "disk_off" ? ` (${problem.message})` : "")); // its title has no reason
    setText(effect, problem.effect.replaceAll(" %", "\u00a0%"));
    setText(next, problem.next?.label ?? "");
    next.hidden = !problem.next;
    next.href = findNextPage(problem);
  } };
}

function createDetail() {
  const code = h("code"), text = h("span");
  return { element: h("li", {}, code, " ", text), show(/** @type {Problem} */ problem) {
    const { nodes, title, message } = problem, more = nodes.length > MAX_NAMES ? ` and ${nodes.length - MAX_NAMES} more` : "";
    setText(code, problem.code);
    setText(text, `${title} ${describeStart(problem)}${message && `: ${message}`}${nodes.length ? ` (${nodes.slice(0, MAX_NAMES).join(", ")}${more})` : ""}`);
  } };
}

/** @param {HTMLElement} element */
export function createBanner(element) {
  const rows = h("ul", { class: "failures" }), details = h("ul"), summary = h("summary");
  // The effect changes every few seconds, so only the titles are announced.
  const alert = h("p", { class: "unseen", role: "alert" });
  const box = h("div", { hidden: true }, rows, h("details", {}, summary, details, h("p", { class: "terminal" }, h("code", {}, "meridian status --check"))));
  const fillRows = keep(rows, identify, createRow), fillDetails = keep(details, identify, createDetail);
  element.append(alert, box);
  return () => {
    const all = listProblems(), failures = listFailures(), more = failures.length - MAX_ROWS;
    box.hidden = all.length === 0;
    box.dataset.tone = all.some(({ severity }) => severity === "critical") ? "critical" : "warning";
    fillRows(failures.slice(0, MAX_ROWS));
    fillDetails(all.slice(0, MAX_DETAILS));
    setText(summary, more > 0 ? `${many(more, "more problem")}, and details` : "Details");
    setText(alert, failures.slice(0, MAX_ROWS).map(({ title }) => title).join(". "));
  };
}

/**
 * Follows the problems, and sends the event `problems` of `live` when they change.
 * @param {AbortSignal} signal
 */
export function followProblems(signal) {
  const accept = (/** @type {Report} */ report) => {
    reported = report;
    failure = null;
    live.dispatchEvent(new CustomEvent("problems"));
  };
  /** @type {(error?: Error) => void} */
  const reject = (error) => {
    failure = { at: failure?.at ?? Date.now(), message: error?.message ?? "" };
    live.dispatchEvent(new CustomEvent("problems"));
  };
  watch(signal, "/v1/problems", accept, reject);
  setInterval(() => document.hidden && get("/v1/problems", signal).then(accept, reject), HIDDEN_INTERVAL_MS);
}
