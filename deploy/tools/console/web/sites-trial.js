// A trial: the edges evaluate the edited site on live traffic without applying it.

import { choice, count, h, many, percent } from "./draw.js";
import { showError } from "./messages.js";
import { createAction } from "./parts.js";
import { call, capitalize, createStatus, drawTable } from "./sites-common.js";
import { describeUnreachable, setText, startPolling } from "./traffic-common.js";

/**
 * @typedef {Record<"hit_ratio" | "refused" | "redirected", number>} Counts
 * @typedef {{ url: string, inputs: string[], difference?: string }} Example
 * @typedef {{ requests: number, conflicts: number, undecided: boolean, current: Counts, proposed: Counts, examples: Example[] }} Outcome
 */

/** @param {{ outcome: Outcome, objection: string | null }} trial */
function drawResult({ outcome, objection }) {
  const { requests, undecided, examples } = outcome;
  if (requests === 0) return [h("p", {}, "No requests.")];
  const figures = drawTable([many(requests, "request"), "Hit ratio", "Denied", "Redirected"], /** @type {const} */ (["current", "proposed"]).map((key) =>
    [key, percent(outcome[key].hit_ratio), count(outcome[key].refused), count(outcome[key].redirected)]));
  if (!objection) return [figures, h("p", {}, "No conflicts. Both began with an empty cache.")];
  const verdict = undecided
    ? h("p", { class: "miss" }, `Cannot decide: these pages differ even between identical requests or repeat their query, first at ${examples[0].difference}`)
    : h("p", { class: "fail" }, `✕ ${capitalize(objection)}.`);
  return [figures, verdict, drawTable(["URL", "Requests differed in"], examples.slice(0, 10).map(({ url, inputs }) => [url, inputs.join(" ")]))];
}

/** @param {import("./sites-common.js").Site} site */
export function drawTrial({ name, signal, getEdit, findObstacle }) {
  const told = createStatus(), result = h("div", { class: "result" }), path = `/v1/sites/${name}/trial`;
  const outdated = h("p", { class: "miss", hidden: true }, "The file has changed since this trial started.");
  let id = "", seconds = 60, text = "";
  /** @type {(method: string, body?: object) => Promise<void>} */
  const update = async (method, body) => {
    const own = id, trial = await call(method, `${path}?id=${id}`, body);
    if (own !== id) return;
    const { edges } = trial.outcome, isRunning = Object.values(trial.reports).some((one) => one.running);
    if (!isRunning) id = "";
    const hadFocus = start === document.activeElement || stop === document.activeElement;
    [start.hidden, stop.hidden] = [isRunning, !isRunning];
    if (hadFocus) (isRunning ? stop : start).focus();
    setText(told, edges === 0 ? "The trial did not start." : `${isRunning ? "Running" : "Ended"} at ${many(edges, "edge")}.`);
    result.replaceChildren(...drawResult(trial), h("p", { class: "fail" }, describeUnreachable(trial.unreachable)));
  };
  const start = createAction("Start the trial", { command: `meridian site try ${name} FILE`, told, bars: findObstacle, click: () => {
    [id, text] = [Math.random().toString(36).slice(2), getEdit().text];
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
