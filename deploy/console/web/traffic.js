// The Traffic page, at `#traffic/SITE/LIST`: history, causes of misses, top lists and live requests.

import { clock, count, h, keep, many, percent } from "./draw.js";
import { get, live, on } from "./live.js";
import { quoted } from "./parts.js";
import { createCauses } from "./traffic-causes.js";
import { createCharts } from "./traffic-charts.js";
import { buildQuery, createLinkButton, describeUnreachable, getCluster, setText, startPolling } from "./traffic-common.js";
import { createTail } from "./traffic-tail.js";
import { TOP_ROWS, createTop } from "./traffic-top.js";

/** @typedef {import("./traffic-common.js").Report} Report */

const INTERVAL_MS = 3000;
const DAY_MINUTES = 1440;
/** A day of history from each edge is large, so it is reloaded only this often; polls in between get the last minutes. */
const RELOAD_MS = 120_000;
const RECENT_MINUTES = 4;

/**
 * Returns a function that fetches the report with a day of history.
 * @param {string} site
 * @param {AbortSignal} signal
 */
function createLoader(site, signal) {
  /** @type {Report | null} */
  let day = null;
  let loadedAt = 0;
  /** @type {(minutes: number) => Promise<Report>} */
  const fetchReport = (minutes) => get(`/v1/traffic?${buildQuery({ site, top: String(TOP_ROWS), minutes: String(minutes) })}`, signal);
  const identify = (/** @type {Report} */ report) => JSON.stringify([report.site, report.since, report.edges]);
  return async () => {
    if (day && Date.now() - loadedAt < RELOAD_MS) {
      const report = await fetchReport(RECENT_MINUTES), last = day.minutes.at(-1)?.at ?? 0;
      const recent = report.minutes.filter(({ at }) => at >= last), from = recent[0]?.at ?? Infinity;
      if (identify(report) === identify(day)) return { ...report, minutes: [...day.minutes.filter(({ at }) => at < from), ...recent] };
    }
    day = await fetchReport(DAY_MINUTES);
    loadedAt = Date.now();
    return day;
  };
}

/** @param {(site: string) => void} onChange */
function createSiteSelector(onChange) {
  const select = h("select", { name: "site", change: () => onChange(select.value) });
  const fill = keep(select, (/** @type {string} */ name) => name, (/** @type {string} */ name) => ({ element: h("option", { value: name }, name || "All sites") }));
  /** @param {Report} report */
  const show = ({ site, sites }) => {
    // For all sites, the console picks the only one with traffic, so that option would have no effect.
    const hasAll = !site || Object.values(sites).filter(Boolean).length !== 1;
    fill([...new Set([...(hasAll ? [""] : []), ...Object.keys(sites).sort(), site ?? ""])]);
    if (select.value !== (site ?? "")) select.value = site ?? "";
  };
  return { element: h("label", {}, "Site", select), show };
}

/** @param {() => void} showErrors */
function createHeadline(showErrors) {
  const title = h("h1", {}, "Traffic"), summary = h("span"), errors = createLinkButton("", showErrors);
  const load = h("span", {}, "Open the site, or ", h("a", { href: "#load" }, "start a load test"), ".");
  errors.classList.add("fail");
  /** @param {string} text */
  const showMessage = (text) => {
    setText(title, "Traffic");
    setText(summary, text);
    errors.hidden = load.hidden = true;
  };
  /** @param {Report} report */
  const show = (report) => {
    if (report.edges === 0) return showMessage(report.unreachable.length ? "No edge has sent its statistics. Retrying." : "The cluster has no edges.");
    const start = new Date(report.since * 1000), isToday = start.toDateString() === new Date().toDateString();
    const since = `since ${start.toLocaleString("en-GB", { dateStyle: isToday ? undefined : "medium", timeStyle: "short" })}`;
    if (report.requests === 0) setText(title, "No requests yet");
    else title.replaceChildren(h("span", { class: "hit" }, percent(report.hit_ratio)), " of requests are cache hits");
    setText(summary, `${many(report.requests, "request")} at ${many(report.edges, "edge")} ${since}${report.errors ? ", " : ". "}`);
    setText(errors, `${count(report.errors)} with an error`);
    errors.hidden = report.errors === 0;
    load.hidden = report.requests > 0;
  };
  return { title, line: h("p", { class: "quiet" }, summary, errors, load), show, showMessage };
}

/**
 * @param {HTMLElement} page
 * @param {{ path: string[], signal: AbortSignal }} route
 */
export function trafficPage(page, { path: [firstSite = "", firstList], signal }) {
  let site = firstSite, polling = new AbortController(), listToReveal = firstList === "errors" ? firstList : "";
  /** @type {boolean | undefined} */
  let hasKey;
  // Back from the explain and purge pages returns to the same view.
  const saveRoute = () => history.replaceState(null, "", `#traffic/${encodeURIComponent(site)}/${top.getList()}`);
  const tail = createTail(signal), charts = createCharts(), causes = createCauses(tail.showRequests);
  const top = createTop(firstList, tail.showRequests, saveRoute), headline = createHeadline(() => top.reveal("errors"));
  const selector = createSiteSelector((name) => { site = name; saveRoute(); restart(); });
  const problem = h("p", { class: "fail", role: "status" }), controls = h("div", { class: "controls", hidden: true }, selector.element, charts.periods);
  const figures = h("div", { class: "figures", hidden: true }, charts.element, h("div", { class: "columns" }, causes.element, top.element));
  /** @param {Report} report */
  const show = (report) => {
    const siteArgument = report.site ? ` ${quoted(report.site)}` : "";
    headline.show(report);
    selector.show(report);
    charts.show(report.minutes);
    causes.show(report, siteArgument);
    top.show(report.top, siteArgument);
    tail.setSite(report.edges ? site : null); // not `report.site`, whose change with the first request would clear the list
    setText(problem, describeUnreachable(report.unreachable));
    figures.hidden = report.requests === 0;
    tail.element.hidden = report.edges === 0;
    controls.hidden = report.edges === 0 && !site;
    if (listToReveal) top.reveal(listToReveal);
    listToReveal = "";
  };
  const restart = () => {
    polling.abort();
    polling = new AbortController();
    if (!hasKey) return;
    const current = AbortSignal.any([signal, polling.signal]), loadReport = createLoader(site, current);
    let updatedAt = 0;
    startPolling(current, INTERVAL_MS, async () => {
      const report = await loadReport();
      current.throwIfAborted();
      updatedAt = Date.now();
      show(report);
    }, (error) => setText(problem, `✕ ${updatedAt ? `Not updated since ${clock(updatedAt)}` : "Cannot load the traffic"}: ${error.message}. Retrying.`));
  };
  const checkKey = () => {
    const now = live.state === "locked" ? false : getCluster()?.may_change;
    if (now === hasKey) return;
    hasKey = now;
    headline.showMessage(hasKey ? "Asking the edges…" : "URLs and client addresses need the console key. Run meridian open --console, or open the link that meridian up printed.");
    controls.hidden = figures.hidden = tail.element.hidden = true;
    setText(problem, "");
    tail.setSite(null);
    restart();
  };
  headline.showMessage("Connecting to the console…");
  tail.element.hidden = true;
  page.replaceChildren(h("div", { class: "overview" }, h("div", {}, headline.title, headline.line, problem), controls), figures, tail.element);
  on("state cluster", signal, checkKey);
  checkKey();
}
