// A trial: the edges evaluate the edited site on live traffic without applying it.

import { choice, count, h, many, percent } from "./draw.js";
import { call, createAction, createStatus, drawTable, showError } from "./sites-common.js";
import { describeUnreachable, setText, startPolling } from "./traffic-common.js";

/**
 * @typedef {Record<"hits" | "refused" | "redirected", number>} Counts
 * @typedef {{ running: boolean, requests: number, conflicts: number, current: Counts, proposed: Counts, examples: { url: string, inputs: string[], difference?: string }[] }} Report
 */

/** @param {Report[]} reports */
function drawResult(reports) {
  /** @param {(report: Report) => number} read */
  const sum = (read) => reports.reduce((total, report) => total + read(report), 0);
  const requests = sum((one) => one.requests), conflicts = sum((one) => one.conflicts);
  if (requests === 0) return [h("p", {}, "No requests.")];
  const all = reports.flatMap((one) => one.examples), examples = new Map(all.map(({ url, inputs }) => [url, inputs.join(" ")]));
  const verdict = all.length > 0 && all.every((one) => one.difference)
    ? h("p", { class: "miss" }, `Cannot decide: these pages differ even between identical requests or repeat their query, first at ${all[0].difference}`)
    : h("p", { class: "fail" }, `✕ Do not apply this file: ${many(conflicts, "request")} would have received a wrong response.`);
  return [
    drawTable([many(requests, "request"), "Hit ratio", "Denied", "Redirected"], /** @type {const} */ (["current", "proposed"]).map((key) =>
      [key, percent(sum((one) => one[key].hits) / requests), count(sum((one) => one[key].refused)), count(sum((one) => one[key].redirected))])),
    ...conflicts === 0 ? [h("p", {}, "No conflicts. Both began with an empty cache.")] : [
      verdict, drawTable(["URL", "Requests differed in"], [...examples].slice(0, 10))],
  ];
}

/** @param {import("./sites-common.js").Site} site */
export function drawTrial({ name, signal, getEdit, findObstacle }) {
  const told = createStatus(), result = h("div", { class: "result" }), path = `/v1/sites/${name}/trial`;
  const outdated = h("p", { class: "miss", hidden: true }, "The file has changed since this trial started.");
  let id = "", seconds = 60, text = "";
  /** @type {Record<string, Report>} The last of each edge, so that one that fails does not hide its conflicts. */
  let reports = {};
  /** @type {(method: string, body?: object) => Promise<void>} */
  const update = async (method, body) => {
    const own = id, trial = await call(method, `${path}?id=${id}`, body);
    if (own !== id) return;
    const all = Object.values(Object.assign(reports, trial.reports)), isRunning = Object.values(trial.reports).some((one) => one.running);
    if (!isRunning) id = "";
    [start.hidden, stop.hidden] = [isRunning, !isRunning];
    setText(told, all.length === 0 ? "The trial did not start." : `${isRunning ? "Running" : "Ended"} at ${many(all.length, "edge")}.`);
    result.replaceChildren(...drawResult(all), h("p", { class: "fail" }, describeUnreachable(trial.unreachable)));
  };
  const start = createAction("Start the trial", { command: `meridian site try ${name} FILE`, told, bars: findObstacle, click: () => {
    [id, text, reports] = [Math.random().toString(36).slice(2), getEdit().text, {}];
    return update("PUT", { edit: getEdit(), id, seconds });
  } });
  const stop = createAction("Stop the trial", { command: "", told, click: () => update("DELETE") });
  stop.hidden = true;
  startPolling(signal, 1000, async () => {
    outdated.hidden = !text || text === getEdit().text;
    if (!stop.hidden) await update("GET");
  }, (error) => showError(told, error));
  signal.addEventListener("abort", () => id && update("DELETE").catch(() => { /* it expires */ }));
  return h("section", {}, h("h2", {}, "Try on live traffic"), h("div", { class: "row" },
    choice("Duration", "seconds", [[10, "10 s"], [60, "1 min"], [300, "5 min"]], seconds, (/** @type {number} */ value) => { seconds = value; }),
    start, stop), told, outdated, result);
}
