// Staged rollouts: the form that starts one, and its progress.

import { count, h, percent } from "./draw.js";
import { at, live } from "./live.js";
import { createAction } from "./parts.js";
import { call, createStatus, drawDiff, drawTable, labelInput } from "./sites-common.js";
import { setText } from "./traffic-common.js";

/**
 * @typedef {import("./sites-common.js").Site} Site
 * @typedef {Record<"requests" | "client_errors" | "server_errors" | "forwarded", number>} Counts
 * @typedef {{ region: string, staged: boolean, before: Counts, now: Counts }} Region
 * @typedef {{ id: number, state: keyof typeof TITLES, stages: string[], stage: number, regions: Region[] } & Record<"by" | "started_at" | "reason" | "diff", string>} Rollout
 */

const TITLES = { running: "Rollout in progress", done: "Last rollout: done", rolled_back: "Last rollout: rolled back", aborted: "Last rollout: aborted" };
const SIGNALS = /** @type {const} */ (["client_errors", "server_errors", "forwarded"]);

/** @type {(site: Site, start: (order: { stages: string[], hold: string }) => Promise<void>) => HTMLElement} */
export function drawRolloutForm({ name, findObstacle }, start) {
  /** @type {{ role: string, region: string }[]} */
  const nodes = Object(live.cluster).nodes;
  const regions = [...new Set(nodes.filter(({ role }) => role === "edge").map(({ region }) => region))], told = createStatus();
  const stages = h("input", { name: "stages", autocapitalize: "off", value: [...regions.slice(0, 1), "rest"].join(", ") });
  const hold = h("input", { name: "hold", autocapitalize: "off", value: "2m" });
  const click = () => start({ stages: stages.value.split(/[\s,]+/).filter(Boolean), hold: hold.value.trim() });
  return h("section", {}, h("h2", {}, "Roll out in stages"), h("div", { class: "row" }, labelInput("Regions in order", stages), labelInput("Time per stage", hold),
    createAction("Roll out", { command: `meridian site put ${name} FILE --stages REGIONS --hold TIME`, told, bars: findObstacle, click })),
  h("small", {}, `Regions: ${regions.join(", ")}. It rolls back if errors or origin load rise in a stage.`), told);
}

/** @param {Region} region */
const listCells = ({ region, staged, before, now }) => [[region, staged && h("b", {}, " new")], count(now.requests),
  ...SIGNALS.map((key) => [percent(now[key] / now.requests), before.requests > 0 && h("small", {}, ` was ${percent(before[key] / before.requests)}`)])];

/** @param {Site} site */
export function createRolloutView({ name }) {
  /** @type {Rollout | null} */
  let shown = null;
  const title = h("h2"), stages = h("ol", { class: "stages" }), reason = createStatus(), told = createStatus();
  const author = h("small"), regions = h("div"), diff = h("div");
  // With the id and the stage, a click on an outdated view changes nothing.
  const controls = h("div", { class: "row" },
    createAction("Promote", { command: `meridian site promote ${name}`, told,
      click: async () => show(await call("POST", at("control", `v1/sites/${name}/rollout/promote`), { id: shown?.id, stage: shown?.stage })) }),
    createAction("Abort", { command: `meridian site abort ${name}`, told,
      click: async () => show(await call("POST", at("control", `v1/sites/${name}/rollout/abort`), { id: shown?.id })) }));
  const element = h("div", { class: "rollout panes", hidden: true }, h("section", {}, h("div", { class: "row" }, title, stages, author), reason, regions, controls, told), diff);
  /** @param {Rollout | null} rollout */
  const show = (rollout) => {
    if (rollout?.diff !== shown?.diff) diff.replaceChildren(rollout?.diff ? drawDiff(rollout.diff) : "");
    shown = rollout;
    element.hidden = !rollout;
    if (!rollout) return;
    const { state, stage } = rollout, mark = { running: "●", done: "✓", rolled_back: "✕", aborted: "✕" }[state];
    element.dataset.state = state;
    controls.hidden = regions.hidden = diff.hidden = state !== "running";
    setText(title, TITLES[state]);
    setText(reason, rollout.reason);
    setText(author, `by ${rollout.by}, ${new Date(rollout.started_at).toLocaleString()}`);
    stages.replaceChildren(...rollout.stages.map((region, index) =>
      h("li", { "aria-current": index === stage && "step" }, `${index < stage || state === "done" ? "✓" : index === stage ? mark : "○"} ${region}`)));
    regions.replaceChildren(drawTable(["Region", "Requests", "4xx", "5xx", "Forwarded"], rollout.regions.map(listCells)));
  };
  return { element, show, isRunning: () => shown?.state === "running" };
}
