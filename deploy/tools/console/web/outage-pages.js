// The single pages of the Outage page: all that were checked, and a form for any other URL.

import { h, many } from "./draw.js";
import { describeOutage } from "./explain.js";
import { send } from "./live.js";
import { action, quoted, terminal } from "./parts.js";
import { buildQuery, describeUnreachable } from "./traffic-common.js";

/**
 * @typedef {{ url: string, survives: boolean, is_unknown: boolean, regions: string[], summary: string | null }} PageRow
 * @typedef {import("./outage.js").Report} Report
 */

/** @param {string} url */
export const linkUrl = (url) => h("a", { href: `#edges//${encodeURIComponent(url)}` }, url);

/** @type {(after: string, url: string, signal: AbortSignal) => Promise<Report>} */
export function fetchReport(after, url, signal) {
  const options = { signal, patience: 120_000 };
  return send("GET", `/v1/outage?${buildQuery({ after, url })}`, undefined, options);
}

/** @param {PageRow[]} rows */
const drawList = (rows) => h("ul", {}, rows.map(({ url, regions }) => h("li", {}, linkUrl(url), regions.length > 0 && h("small", {}, ` in ${regions.join(", ")}`))));

/** @type {(name: string, title: string, content: unknown) => HTMLElement} */
const drawSection = (name, title, content) => h("details", { class: `page-list ${name}`, open: true }, h("summary", {}, h("h2", {}, title)), content);

/** @param {PageRow[]} rows */
export function drawPages(rows) {
  if (rows.length === 0) return [];
  const surviving = rows.filter(({ survives }) => survives), failing = rows.filter(({ survives }) => !survives);
  const causes = [...Map.groupBy(failing, ({ is_unknown: isUnknown, summary }) => `${isUnknown ? "Unknown. " : ""}${summary}`)];
  const verb = failing.some(({ is_unknown: isUnknown }) => isUnknown) ? "may fail" : failing.length === 1 ? "fails" : "fail";
  return [
    drawSection("surviving", `${many(surviving.length, "page")} ${surviving.length === 1 ? "survives" : "survive"}`, drawList(surviving)),
    drawSection("failing", `${many(failing.length, "page")} ${verb}`, causes.map(([cause, pages]) => [h("p", {}, cause), drawList(pages)])),
  ];
}

/** @param {Report} report */
function drawVerdicts(report) {
  const missing = report.incomplete_pages.flatMap(({ missing }) => Object.keys(missing));
  return [
    h("dl", {}, report.regions.map(({ region }) => [h("dt", {}, region), h("dd", {}, describeOutage(report, region))])),
    ...report.unvisited_hosts.map((text) => h("p", {}, text)),
    missing.length > 0 ? h("p", {}, "It lacks these styles or scripts:", missing.map((url) => [" ", linkUrl(url)])) : "",
    h("p", { class: "fail" }, describeUnreachable(report.unreachable)),
  ];
}

/**
 * @param {() => string} getAfter The length of the outage.
 * @param {AbortSignal} signal
 */
export function createUrlCheck(getAfter, signal) {
  const url = h("input", { name: "url", placeholder: "/news", required: true, autocomplete: "off", autocapitalize: "none", spellcheck: "false", "aria-label": "URL or path" });
  const result = h("div", { class: "verdicts", role: "status" });
  const command = () => `meridian outage${getAfter() && ` --after ${getAfter()}`} --url ${quoted(url.value.trim() || "/")}`;
  const click = async () => {
    const asked = command();
    result.replaceChildren();
    const report = await fetchReport(getAfter(), url.value.trim().toWellFormed() || "/", signal);
    if (asked === command()) result.replaceChildren(...drawVerdicts(report));
  };
  const options = { type: "submit", command, click, told: result, free: true };
  const form = h("form", {}, h("div", { class: "line" }, url, action("Check this URL", /** @type {any} */ (options))));
  const line = terminal(command, form);
  const reset = () => {
    result.replaceChildren();
    line.show();
  };
  url.addEventListener("input", reset);
  return { element: h("section", { class: "url-check" }, h("h2", {}, "Check one URL"), form, line, result), reset };
}
