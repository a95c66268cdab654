// The health of the cluster on the overview: its headline, its key figures, and the alarms on the map.

import { DASH, count, h, many, percent, s } from "./draw.js";
import { RATIO_SECONDS, course, edgesOf, isDown, names, share, total } from "./figures.js";
import { live } from "./live.js";
import { findProblems, getHealth, getReport, lacksQuorum, listProblems, nameProblem } from "./problems.js";
import { createStats, formatErrorRate, formatRate, hasManyErrors } from "./stats.js";
import { setText } from "./traffic-common.js";

/**
 * @typedef {{ name: string, role: string, region: string | null, state: string }} Node
 * @typedef {{ site: string | null, nodes: Node[], replicas: { reachable: boolean }[], broken: unknown[] }} Cluster
 * @typedef {{ severity: string, text: string }} Alarm
 * @typedef {import("./stats.js").Stat} Stat
 */

const RATE_SECONDS = 10;
const SHAPES = {
  critical: ["M-7-17h14l10 10v14l-10 10h-14l-10-10v-14z", "M-7-7l14 14m0-14l-14 14"],
  warning: ["M0-20l20 35h-40z", "M0-7v10m0 6v.1"],
};

/** @returns {Cluster | null} */
const getCluster = () => live.cluster;
/** @param {number} seconds */
const countRequests = (seconds) => total(course(names(edgesOf()), seconds));

/** The recent requests of visitors, with those that failed at a front door and so reached no edge. */
function countVisits() {
  const counts = countRequests(RATIO_SECONDS), failed = getReport()?.visitors.failed ?? 0;
  return { ...counts, requests: counts.requests + failed, errors: counts.errors + failed, failed };
}

/**
 * What is wrong with the edges and replicas of a region, worst first.
 * @type {(region: string) => Alarm[]}
 */
export function findRegionAlarms(region) {
  const nodes = (getCluster()?.nodes ?? []).filter((node) => node.region === region && node.role !== "origin");
  const alarms = nodes.flatMap((node) => {
    const [worst] = findProblems(node);
    if (isDown(node)) return [{ severity: "critical", text: `${node.name} down` }];
    return worst ? [{ severity: worst.severity, text: `${node.name}: ${nameProblem(worst)}` }] : [];
  });
  return alarms.sort((one, other) => one.severity.localeCompare(other.severity));
}

/** @returns {Alarm | undefined} */
export function findOriginAlarm() {
  const worst = listProblems().find(({ affected }) => affected.kind === "origin");
  return worst && { severity: worst.severity, text: "Origin failing" };
}

/**
 * Whether an edge of the region cannot use an origin or its shield.
 * @param {string} region
 */
export function hasFailingLink(region) {
  const edges = names(edgesOf(region)), replicas = names((getCluster()?.nodes ?? []).filter(({ role }) => role === "control"));
  return listProblems().some(({ links }) => links.some(({ from, to }) => edges.includes(from) && to !== "control" && !replicas.includes(to)));
}

/** @type {(alarm: Alarm, spot: number[], isLabelLeft: boolean) => SVGElement} */
export function drawAlarm({ severity, text }, [x, y], isLabelLeft) {
  const [outline, sign] = severity === "critical" ? SHAPES.critical : SHAPES.warning;
  return s("g", { class: "map-alarm", "data-tone": severity, transform: `translate(${x} ${y})` },
    s("g", {}, s("path", { d: outline }), s("path", { class: "sign", d: sign })),
    s("text", { x: isLabelLeft ? -26 : 26, y: 7, "text-anchor": isLabelLeft ? "end" : "start" }, text));
}

/** @type {(nodes: Node[]) => string | false} */
function findTone(nodes) {
  const severities = nodes.flatMap((node) => (isDown(node) ? "critical" : findProblems(node).map(({ severity }) => severity)));
  return severities.sort()[0] ?? false;
}

/** @type {(nodes: Node[], whole: string) => string} */
function describeNodes(nodes, whole) {
  const down = nodes.filter(isDown).length, troubled = nodes.filter((node) => findProblems(node).length > 0).length;
  return down ? `${down} of ${nodes.length} down` : troubled ? `${troubled} with a problem` : whole;
}

/** @type {(cluster: Cluster) => Stat[]} */
function listStats({ nodes, replicas }) {
  const now = countRequests(RATE_SECONDS), recent = countVisits(), { errors } = countRequests(60);
  const edges = nodes.filter(({ role }) => role === "edge"), controls = nodes.filter(({ role }) => role === "control");
  const origin = findOriginAlarm(), reached = replicas.filter(({ reachable }) => reachable).length;
  const ratioNote = `last ${RATIO_SECONDS} s`;
  // Counters lack the requests that still wait. Without a problem, those are long polls.
  const waiting = Math.max(0, ...listProblems().map(({ impact }) => impact?.waiting ?? 0));
  return [
    { label: "Requests", value: `${formatRate(now.requests / RATE_SECONDS)}/s`, note: `last ${RATE_SECONDS} s` },
    { label: "Cache hit ratio", value: percent(share({ ...recent, requests: recent.requests + waiting })),
      note: waiting ? `${count(waiting)} still waiting` : ratioNote, tone: recent.requests > 0 && "hit" },
    { label: "Error rate (5xx)", value: formatErrorRate(recent.errors, recent.requests), tone: hasManyErrors(recent) && "critical",
      ...recent.failed ? { note: `${count(recent.failed)} at front doors` }
        : errors ? { note: `${many(errors, "error")} in 1 min`, href: "#traffic//errors" } : { note: ratioNote } },
    { label: "Origin", href: "#origins", tone: origin?.severity,
      ...origin ? { value: "Failing", note: `${formatRate(now.attempts / RATE_SECONDS)} requests/s` } : { value: `${formatRate(now.attempts / RATE_SECONDS)}/s`, note: "origin requests" } },
    { label: "Edges", value: `${count(edges.filter((node) => !isDown(node)).length)} / ${count(edges.length)}`, note: describeNodes(edges, "edges up"), href: "#edges", tone: findTone(edges) },
    { label: "Control plane", value: lacksQuorum() ? "No quorum" : `${reached} / ${replicas.length}`, note: describeNodes(controls, "replicas up"), href: "#control",
      tone: lacksQuorum() ? "critical" : findTone(controls) || (reached < replicas.length && "warning") },
  ];
}

/** @type {(cluster: Cluster | null) => [string, string]} The tone and the headline. */
function judgeCluster(cluster) {
  const health = getHealth(), recent = countVisits(), report = getReport();
  if (!cluster || health === "unknown") return ["", live.state === "loading" || (live.state === "live" && listProblems().length === 0) ? "Checking the cluster…" : "Status unknown"];
  if (report?.visitors.reach === "none") return ["critical", "The site is down"];
  // The figures and the states of nodes can show a failure a few seconds before the problems do.
  const isFailing = hasManyErrors(recent);
  if (health === "critical" || cluster.nodes.some(isDown)) return ["critical", isFailing ? "Requests are failing" : "Partial outage"];
  if (isFailing) return ["critical", "Elevated error rate"];
  if (health === "warning" || cluster.broken.length > 0) return ["warning", "Degraded"];
  return report?.has_unchecked_origin ? ["", "No problems found, but not all origins were checked"] : ["ok", "All systems operational"];
}

export function createSummary() {
  const title = h("h1"), site = h("a", {}, "Open the site"), stats = createStats();
  const hint = h("p", { class: "quiet", hidden: true }, "No requests in the last minute. ", site, " ", h("a", { href: "#load" }, "Start a load test"));
  const show = () => {
    const cluster = getCluster(), [tone, text] = judgeCluster(cluster);
    title.dataset.tone = tone;
    setText(title, text);
    hint.hidden = tone !== "ok" || countRequests(60).requests > 0;
    site.hidden = !cluster?.site;
    site.href = cluster?.site ?? "";
    stats.show(cluster ? listStats(cluster) : [{ label: "Requests", value: DASH, note: "" }]);
  };
  return { title, hint, stats: stats.element, show };
}
