// The Traffic page, at `#traffic/SITE/LIST/RANGE/REGION`: charts, causes of misses, top lists and live requests.

import { choice, clock, count, h, keep, many, percent } from "./draw.js";
import { get, on } from "./live.js";
import { quoted } from "./parts.js";
import { formatSince } from "./problems.js";
import { createCauses } from "./traffic-causes.js";
import { RANGES, createCharts } from "./traffic-charts.js";
import { buildQuery, createLinkButton, describeUnreachable, getCluster, setText, startPolling } from "./traffic-common.js";
import { createTail } from "./traffic-tail.js";
import { TOP_ROWS, createTop } from "./traffic-top.js";

/** @typedef {import("./traffic-common.js").Report} Report */

const INTERVAL_MS = 3000;

/**
 * @param {string} label
 * @param {string} initial
 * @param {(value: string) => void} onChange
 */
function createSelector(label, initial, onChange) {
  const name = label.toLowerCase(), select = h("select", { name, change: () => onChange(select.value) });
  const fill = keep(select, String, (/** @type {string} */ value) => ({ element: h("option", { value }, value || `All ${name}s`) }));
  const show = (/** @type {string[]} */ values, chosen = select.value) => {
    fill([...new Set(["", chosen, ...values])].sort());
    if (select.value !== chosen) select.value = chosen;
  };
  show([], initial);
  return { element: h("label", {}, label, select), show };
}

/** @param {() => void} showErrors */
function createSummary(showErrors) {
  const text = h("span"), errors = createLinkButton("", showErrors);
  const load = h("span", {}, "Open the site, or ", h("a", { href: "#load" }, "start a load test"), ".");
  errors.classList.add("fail");
  /** @param {string} message */
  const showMessage = (message) => {
    setText(text, message);
    errors.hidden = load.hidden = true;
  };
  /** @param {Report} report */
  const show = (report) => {
    if (report.edges === 0) return showMessage(report.unreachable.length ? "No edge has sent its statistics. Retrying." : "The cluster has no edges.");
    const none = report.site && report.sites[report.site] ? "No requests since the site changed. " : "No requests yet. ";
    setText(text, report.requests === 0 ? none : `All regions since ${formatSince(report.since)}: ${many(report.requests, "request")} at ${
      many(report.edges, "edge")}, hit ratio ${percent(report.hit_ratio)}, origin spared ${percent(report.spared)}${report.errors ? ", " : "."}`);
    setText(errors, `${count(report.errors)} with status 5xx`);
    errors.hidden = report.errors === 0;
    load.hidden = report.requests > 0;
  };
  return { element: h("p", { class: "quiet" }, text, errors, load), show, showMessage };
}

/**
 * @param {HTMLElement} page
 * @param {{ path: string[], signal: AbortSignal }} route
 */
export function trafficPage(page, { path: [site = "", firstList, range = "", region = ""], signal }) {
  const filter = { range: Object.hasOwn(RANGES, range) ? range : "5m", site, region };
  let polling = new AbortController(), watching = new AbortController(), listToReveal = firstList === "errors" ? firstList : "";
  let isStarted = false;
  // Back from the explain and purge pages returns to the same view.
  const saveRoute = () => history.replaceState(null, "", `#traffic/${[filter.site, top.getList(), filter.range, filter.region].map(encodeURIComponent).join("/")}`);
  const followCharts = () => {
    watching.abort();
    watching = new AbortController();
    charts.follow({ ...filter }, AbortSignal.any([signal, watching.signal]));
  };
  const setFilter = (/** @type {keyof typeof filter} */ key) => (/** @type {string} */ value) => {
    filter[key] = value;
    saveRoute();
    followCharts();
    if (key === "site") restart();
  };
  const sites = createSelector("Site", site, setFilter("site")), regions = createSelector("Region", region, setFilter("region"));
  const ranges = choice("Time range", "range", Object.entries(RANGES).map(([name, { label }]) => [name, label]), filter.range, setFilter("range"));
  const charts = createCharts((latest) => { sites.show(latest.sites); regions.show(latest.regions); });
  const tail = createTail(signal), causes = createCauses(tail.showRequests);
  const top = createTop(firstList, tail.showRequests, saveRoute), summary = createSummary(() => top.reveal("errors"));
  const problem = h("p", { class: "fail", role: "status" }), figures = h("div", { class: "columns", hidden: true }, causes.element, top.element);
  /** @param {Report} report */
  const show = (report) => {
    const siteArgument = report.site ? ` ${quoted(report.site)}` : "";
    summary.show(report);
    causes.show(report, siteArgument);
    top.show(report.top, siteArgument);
    tail.setSite(report.edges ? filter.site : null); // not `report.site`, whose change with the first request would clear the list
    setText(problem, describeUnreachable(report.unreachable));
    figures.hidden = report.requests === 0;
    tail.element.hidden = report.edges === 0;
    if (listToReveal) top.reveal(listToReveal);
    listToReveal = "";
  };
  const restart = () => {
    polling.abort();
    polling = new AbortController();
    if (!isStarted) return;
    const current = AbortSignal.any([signal, polling.signal]);
    let updatedAt = 0;
    startPolling(current, INTERVAL_MS, async () => {
      const report = await get(`/v1/traffic?${buildQuery({ site: filter.site, top: String(TOP_ROWS), minutes: "0" })}`, current);
      current.throwIfAborted();
      updatedAt = Date.now();
      show(report);
    }, (error) => setText(problem, `✕ ${updatedAt ? `Not updated since ${clock(updatedAt)}` : "Cannot load the traffic"}: ${error.message}. Retrying.`));
  };
  const start = () => {
    if (isStarted || !getCluster()) return;
    isStarted = true;
    summary.showMessage("Loading…");
    tail.setSite(null);
    restart();
  };
  summary.showMessage("Connecting to the console…");
  figures.hidden = tail.element.hidden = true;
  page.replaceChildren(h("div", { class: "overview" }, h("h1", {}, "Traffic"), h("div", { class: "controls" }, sites.element, regions.element, ranges)),
    charts.element, h("div", { class: "summary" }, h("h2", {}, "Totals"), summary.element, problem), figures, tail.element);
  on("cluster", signal, start);
  start();
  followCharts();
}
