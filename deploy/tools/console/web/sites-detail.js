// One site: its editor, the ways to apply an edit, and where it is in use.

import { h, many } from "./draw.js";
import { at } from "./live.js";
import { showError } from "./messages.js";
import { createAction, refresh } from "./parts.js";
import { call, capitalize, createStatus, drawDiff, removal } from "./sites-common.js";
import { createEditor, drafts } from "./sites-editor.js";
import { drawHistory } from "./sites-history.js";
import { createRolloutView, drawRolloutForm } from "./sites-rollout.js";
import { drawTrial } from "./sites-trial.js";
import { setText, startPolling } from "./traffic-common.js";

/**
 * @typedef {{ version: string, purge_host: string, edges: Record<string, { state: string, detail?: string }>, rollout: import("./sites-rollout.js").Rollout | null }} State
 * @typedef {{ edges: string[], failure: string | null }} Applied
 * @typedef {import("./sites-common.js").Edit} Edit
 */

const POLL_INTERVAL = 1500;
const BUSY = "another action was still finishing, so nothing was done: try again";
const CHANGED = "This site has changed since you opened it.";
/** @type {Record<string, string>} */
const NOTES = { new: "This site is not saved yet.", file: "This site comes from the options of meridian up. A save moves it to the control plane." };

/** @type {Map<string, string>} The text of the rollout that this tab has started. It stays a draft, as the rollout may fail. */
const staged = new Map();

/** @type {(name: string) => Promise<State>} */
const readState = (name) => call("GET", `/v1/sites/${name}/state`);

/** @param {State["edges"]} edges */
function describeEdges(edges) {
  const all = Object.entries(edges), problems = all.filter(([, { detail }]) => detail).slice(0, 3);
  return [`In use at ${all.filter(([, { state }]) => state === "current").length} of ${many(all.length, "edge")}.`,
    problems.map(([edge, { state, detail }]) => `✕ ${state === "rejected" ? "Rejected by" : "No data from"} ${edge}: ${detail}`).join("\n")];
}

/** @type {(applied: Applied, done: string) => string} Says `done` only if the edges have applied the change. */
function describeApplied({ edges, failure }, done) {
  if (failure) return `✕ The control plane has the change, but ${failure}`;
  return edges.length > 0 ? `✓ ${done}` : "The control plane has the change, but no edge has confirmed it.";
}

/** @type {(name: string, applied: Applied) => Promise<string>} */
async function purgeSite(name, { failure }) {
  if (failure) return "\nNothing is purged: that edge would fill its cache under the old rules again.";
  try {
    const host = (await readState(name)).purge_host;
    const { edges } = await call("POST", at("control", "v1/purges?ack=effective&timeout=5s"), { selectors: [{ host }] });
    return `Purged at ${edges.acked} of ${edges.partial ? "at least " : ""}${many(edges.total, "edge")}.`;
  } catch (error) {
    return `✕ The purge failed: ${Object(error).message}`;
  }
}

/** @param {{ comments_error: string | null }} saved */
const describeComments = (saved) => (saved.comments_error ? `\n✕ The comments were not saved: ${saved.comments_error}` : "");

/** @param {Edit & { diff?: string }} draft */
const drawDraft = ({ text, diff }) => [h("p", {}, "Your unsaved edit, to copy from:"), diff ? drawDiff(diff) : h("pre", { class: "diff" }, text)];

/**
 * The requests that change a site. Each returns its message.
 * @param {string} name
 * @param {() => Edit} getEdit
 */
const createChanges = (name, getEdit) => ({
  /** @param {boolean} purges */
  async save(purges) {
    const saved = await call("PUT", `/v1/sites/${name}`, getEdit());
    drafts.delete(name);
    return `${describeApplied(saved.applied, "Saved.")} ${purges ? await purgeSite(name, saved.applied) : ""}${describeComments(saved)}`;
  },
  /** @param {object} order */
  async rollOut(order) {
    const edit = getEdit(), saved = await call("POST", `/v1/sites/${name}/rollout`, { ...order, edit });
    staged.set(name, edit.text);
    drafts.set(name, { ...edit, version: saved.version });
    return describeComments(saved);
  },
  /** @param {{ to: number }} order */
  async rollBack(order) {
    return describeApplied(await call("POST", `/v1/sites/${name}/rollback`, order), `Rolled back to revision ${order.to}.`);
  },
  /** @param {string} version */
  async remove(version) {
    const { applied, is_in_file: isInFile } = await call("DELETE", `/v1/sites/${name}?version=${version}`);
    drafts.delete(name);
    removal.message = describeApplied(applied, `Site ${name} is deleted${isInFile ? " from the control plane. Edges use the one in their files" : ""}.`);
    location.hash = "sites";
  },
});

/** @type {(name: string, remove: () => unknown) => HTMLElement} */
function drawRemoval(name, remove) {
  const told = createStatus(), click = () => confirm(`Delete site ${name}?\n\nEdges stop serving it, and drop its cache.`) && remove();
  return h("section", {}, h("h2", {}, "Delete"), h("div", { class: "row" }, createAction("Delete this site", { command: `meridian site remove ${name}`, told, click })),
    h("small", {}, "Its history stays: ", h("code", {}, `meridian site rollback ${name}`), " restores it."), told);
}

/** @type {(page: HTMLElement, name: string, left: AbortSignal, message?: unknown) => Promise<void>} */
export async function openSite(page, name, left, message) {
  const stored = await call("GET", `/v1/sites/${name}`);
  if (left.aborted) return;
  const closing = new AbortController(), signal = AbortSignal.any([left, closing.signal]);
  const editor = createEditor(name, stored, signal), { area, getEdit } = editor, changes = createChanges(name, getEdit);
  let hasRefused = false;
  /** @param {() => unknown} change Until the site is shown again, typed text would be lost. */
  const apply = async (change) => {
    hasRefused = area.readOnly;
    if (hasRefused) throw new Error(BUSY);
    area.readOnly = true;
    try {
      await editor.awaitChecks(); // one that the change overtakes would report a conflict
      await openSite(page, name, left, await change());
      closing.abort();
      if (hasRefused) page.querySelector(".result")?.append(h("p", { class: "fail" }, `✕ ${capitalize(BUSY)}.`)); // the first message has gone with the old page
    } finally {
      area.readOnly = false;
    }
  };
  const use = createStatus(), problems = h("p", { class: "status fail" }), told = createStatus(), purge = h("input", { type: "checkbox" });
  const discard = () => apply(() => {
    const draft = drafts.get(name);
    drafts.delete(name);
    return draft && drawDraft(draft);
  });
  const conflict = h("div", { class: "row", role: "alert", hidden: true }, h("p", { class: "fail" }, `✕ ${CHANGED}`),
    createAction("Load the current version", { command: `meridian site get ${name}`, told, click: discard }));
  const findObstacle = () => (!conflict.hidden ? CHANGED : rollout.isRunning() ? "Promote or abort the rollout first." : editor.findObstacle());
  const refusal = stored.refusal ? `The ${stored.refusal.replaceAll("`", "")}. Here you can only try an edit.` : "";
  const site = { name, signal, getEdit, findObstacle }, rollout = createRolloutView(site);
  const outcome = h("div", { class: "status result", tabindex: -1 }, message);
  if (String(message).startsWith("✓")) area.addEventListener("input", () => { outcome.style.visibility = "hidden"; });
  page.replaceChildren(
    h("section", {}, h("h1", {}, h("a", { href: "#sites" }, "Sites"), ` / ${name}`), use, h("p", { class: "quiet" }, refusal || NOTES[stored.source]), problems, outcome, conflict),
    rollout.element,
    h("div", { class: "panes work" }, editor.element, h("div", { class: "side" },
      h("section", {}, h("h2", {}, "Changes"), editor.changes, h("div", { class: "row" },
        createAction("Save to all edges", { command: `meridian site put ${name} FILE`, class: "next", told, bars: () => refusal || findObstacle(), click: () => apply(() => changes.save(purge.checked)) }),
        createAction("Discard", { command: "", told, bars: () => (drafts.has(name) ? "" : "No changes."), click: discard }),
        h("label", { class: "tick" }, purge, "Purge on save")), told),
      stored.source !== "new" && [drawTrial(site), !refusal && drawRolloutForm(site, (order) => apply(() => changes.rollOut(order)))],
      stored.source === "control" && drawRemoval(name, () => apply(() => changes.remove(stored.version)))),
    stored.source === "control" && drawHistory(name, (order) => apply(() => changes.rollBack(order)))));
  if (message !== undefined) { outcome.focus(); scrollTo(0, 0); }
  startPolling(signal, POLL_INTERVAL, async () => {
    const state = await readState(name), [summary, errors] = describeEdges(state.edges);
    if (signal.aborted || area.readOnly) return;
    rollout.show(state.rollout);
    setText(use, stored.source === "new" || rollout.isRunning() ? "" : summary);
    setText(problems, errors);
    const isRejected = Object.values(state.edges).some((edge) => edge.state === "rejected");
    if (isRejected && String(message).startsWith("✓")) outcome.replaceChildren(); // by an edge that has returned since
    const isStaged = staged.get(name) === area.value;
    if (isStaged && state.rollout?.state === "done") drafts.delete(name);
    if (!rollout.isRunning()) staged.delete(name);
    const isOutdated = state.version !== getEdit().version;
    conflict.hidden = !isOutdated || !drafts.has(name) || (isStaged && rollout.isRunning());
    refresh();
    if (isOutdated && !drafts.has(name)) await apply(() => undefined);
  }, (error) => showError(use, error));
}
