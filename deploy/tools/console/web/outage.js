// The Outage page: what each region would answer if the origin failed now. Edges read their disks for it, so it never polls.

import { choice, clock, h, many, percent } from "./draw.js";
import { on } from "./live.js";
import { createUrlCheck, drawPages, fetchReport, linkUrl } from "./outage-pages.js";
import { copyAdvice } from "./traffic-causes.js";
import { describeUnreachable, getCluster } from "./traffic-common.js";

/**
 * @typedef {{ region: string } & Record<"now" | "after_1h" | "share", number | null>} Region
 * @typedef {{ share: number, page_share: number, is_unknown: boolean, needs_tune: boolean, copy_command: string | null, url_count: number, regions: string[], examples: string[] } & Record<"site" | "reason" | "summary" | "fix" | "advice", string | null>} Failure
 * @typedef {{ url: string, regions: string[], missing: Record<string, string> }} Page
 * @typedef {{ pages: { checked: number, surviving: number, regions: Region[], list: import("./outage-pages.js").PageRow[] }, sites_in_outage: string[], share: number | null, unknown: number, coverage: number, checked_urls: number, edges: number, regions: Region[], failures: Failure[], incomplete_pages: Page[], unchecked_shields: string[], unvisited_hosts: string[], drained_edges: string[], varies_by?: string[], urls: unknown[], unreachable: import("./traffic-common.js").EdgeError[] }} Report
 */

// Not a day, the default limit of stale responses: there, a minute decides between all and nothing.
const TIMES = [["", "Now"], ["1h", "After 1 h"], ["12h", "After 12 h"]];
const MAX_ASSETS = 20;

/**
 * @param {Failure} row
 * @param {number} index
 * @param {Failure[]} rows
 */
const removeRepeatedAdvice = (row, index, rows) => (row.advice && rows.findIndex(({ site, advice }) => site === row.site && advice === row.advice) < index
  ? { ...row, advice: null, summary: `${row.summary} The advice above covers these too.` } : row);

/**
 * @param {Failure} failure
 * @param {Set<string>} listed The URLs that the list of failing pages has already.
 */
function drawFailure({ site, reason, is_unknown: isUnknown, summary, share, page_share: pageShare, url_count: count, regions, examples, fix, advice, needs_tune: needsTune, copy_command: copyCommand }, listed) {
  const others = examples.filter((url) => !listed.has(url));
  const text = h("pre", {}, advice), status = h("p", { class: "quiet", role: "status" });
  const copy = () => copyAdvice(text, status, fix === "seed" ? "Run it in a terminal." : `Add it to the end of the site file (${site}).`);
  return h("li", {}, h("b", {}, percent(pageShare || share)), h("div", {},
    h("h3", {}, isUnknown ? `unknown (${reason})` : reason),
    h("small", {}, `${pageShare ? `${percent(pageShare)} of page views, ` : ""}${percent(share)} of all requests; ${many(count, "URL")} in ${regions.join(", ")}`),
    h("p", {}, summary, needsTune && [" For that rule, run ", h("code", {}, "meridian tune"), " with the URL of the origin."],
      copyCommand && [" To keep every public page, run ", h("code", {}, copyCommand), "."]),
    others.map((url) => h("p", {}, linkUrl(url))), others.length > 0 && count > examples.length && h("p", { class: "quiet" }, `and ${many(count - examples.length, "more URL")}`),
    advice && h("div", { class: "advice" }, text, h("button", { type: "button", click: copy }, "Copy")), status));
}

/**
 * @param {string} title
 * @param {Region[]} regions
 * @param {number} columns
 */
const drawShares = (title, regions, columns) => [h("h2", {}, title),
  h("table", {}, h("thead", {}, h("tr", {}, h("td"), TIMES.slice(0, columns).map(([, name]) => h("th", { scope: "col" }, name)))),
    h("tbody", {}, regions.map((row) => h("tr", {}, h("th", { scope: "row" }, row.region),
      [row.now, row.after_1h, row.share].slice(0, columns).map((share) => h("td", {}, percent(share)))))))];

/**
 * @param {Report} report
 * @param {number} columns
 */
function drawReport({ pages: summary, regions, failures, incomplete_pages: pages }, columns) {
  const listed = new Set(summary.list.filter(({ survives }) => !survives).map(({ url }) => url));
  const [surviving = "", failing = ""] = drawPages(summary.list);
  const causes = [...failures].sort((one, other) => other.page_share - one.page_share).map(removeRepeatedAdvice);
  return [
    failing,
    h("section", {}, h("h2", {}, failures.length ? "What fails" : "No checked URL fails"), h("ol", { class: "causes" }, causes.map((cause) => drawFailure(cause, listed)))),
    h("section", {}, summary.checked > 0 && drawShares("Page views answered", summary.regions, columns), drawShares("All requests answered", regions, columns),
      pages.length > 0 && h("h2", {}, `${many(pages.length, "page")} with missing styles or scripts`),
      Object.entries(Object.assign({}, ...pages.map(({ missing }) => missing))).slice(0, MAX_ASSETS).map(([asset, reason]) =>
        h("p", {}, linkUrl(asset), ` (${reason}) on ${many(pages.filter(({ missing }) => asset in missing).length, "page")}`))),
    surviving,
  ];
}

/**
 * @param {HTMLElement} page
 * @param {{ signal: AbortSignal }} route
 */
export function outagePage(page, { signal }) {
  let after = "", latest = 0, hasFailed = false;
  const urlCheck = createUrlCheck(() => after, signal);
  const title = h("h1", {}, "Outage"), note = h("p", { class: "quiet", role: "status" }), problem = h("p", { class: "fail" });
  const results = h("div", { class: "columns" });
  /** @param {Report} report */
  const show = (report) => {
    problem.append(describeUnreachable(report.unreachable));
    note.textContent = report.edges ? "The edges have had no requests yet." : "";
    if (report.share === null) return;
    const { checked, surviving } = report.pages, isDown = report.sites_in_outage.length > 0;
    const subject = checked ? `${surviving} of ${many(checked, "page")}` : `${percent(report.share)} of requests`;
    title.textContent = `${subject} ${checked === 1 ? "survives" : "survive"} ${after ? `an origin outage of ${after}` : isDown ? "this outage" : "an origin outage"}`;
    note.textContent = `Checked ${many(report.checked_urls, "URL")} at ${clock(Date.now())}, covering ${percent(report.coverage)} of the requests since the edges started.`;
    if (report.unknown > 0) note.append(` For ${percent(report.unknown)} the result is unknown.`);
    note.append(...report.unchecked_shields.map((name) => ` The shield or peer ${name} was not queried.`));
    if (report.varies_by?.length) note.append(` Some responses vary by ${report.varies_by.join(", ")}, and fail for clients whose value is not cached.`);
    if (report.drained_edges.length > 0) note.append(` Drained: ${report.drained_edges.join(", ")}. The figures show what their clients get at other edges.`);
    results.append(...drawReport(report, after === "12h" ? 3 : 2));
  };
  const check = async () => {
    const own = ++latest;
    title.textContent = "Outage";
    problem.textContent = results.textContent = "";
    note.textContent = "Checking the caches…";
    const result = await fetchReport(after, "", signal).catch((error) => error);
    if (own !== latest) return;
    hasFailed = result instanceof Error || result.unreachable.length > 0;
    if (result instanceof Error) note.textContent = `✕ Cannot load the report: ${result.message}`;
    else show(result);
  };
  const start = () => { if (latest === 0 && getCluster()) check(); };
  page.replaceChildren(h("div", { class: "overview" }, h("div", {}, title, note, problem),
    choice("Show what fails", "after", TIMES, after, (/** @type {string} */ time) => { after = time; urlCheck.reset(); check(); }),
    h("button", { type: "button", click: check }, "Check again")), results, urlCheck.element,
  h("p", { class: "quiet" }, h("code", {}, "meridian outage"), " prints this report. ", h("code", {}, "meridian open --outage"), " shows the outage in your browser only."));
  on("cluster", signal, start);
  on("recovery", signal, () => { if (hasFailed) check(); });
  start();
}
