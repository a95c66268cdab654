// The revisions of a site, each with its diff and a rollback.

import { h } from "./draw.js";
import { at } from "./live.js";
import { showError } from "./messages.js";
import { createAction } from "./parts.js";
import { call, createStatus, drawDiff } from "./sites-common.js";

/**
 * @typedef {{ revision: number, at: string | null, by: string | null, restores: number | null, value: object | null }} Revision
 * @typedef {(order: { to: number, from: number }) => Promise<void>} RollBack
 */

/** @type {(name: string, one: Revision, all: Revision[], rollBack: RollBack) => HTMLElement} */
function drawRevision(name, { revision: to, at: time, by, restores, value }, all, rollBack) {
  const body = h("div", { class: "result" }), told = createStatus(), from = all[0].revision;
  const previous = all.find(({ revision }) => revision < to)?.revision ?? 0;
  /** @type {(title: string, old: number) => Promise<HTMLElement[]>} */
  const compare = async (title, old) => {
    const { diff } = await call("GET", at("control", `v1/sites/${name}/diff?from=${old}&to=${to}`));
    return [h("p", {}, title), diff ? drawDiff(diff) : h("p", { class: "quiet" }, "No settings.")];
  };
  const load = async () => body.replaceChildren(...await compare("This revision changed:", previous), ...to === from || !value ? [] : [
    ...await compare("A rollback changes the following, and purges like a save:", from),
    createAction(`Roll back to revision ${to}`, { command: `meridian site rollback ${name} --to ${to}`, told, click: () => rollBack({ to, from }) })]);
  const notes = [time && new Date(time).toLocaleString(), by, restores && `rollback to ${restores}`, !value && "removed", to === from && "current"];
  return h("details", { toggle: () => body.firstChild ?? load().catch((error) => showError(told, error)) },
    h("summary", {}, `Revision ${to} `, h("small", {}, notes.filter(Boolean).join(" · "))), body, told);
}

/** @type {(name: string, rollBack: RollBack) => HTMLElement} */
export function drawHistory(name, rollBack) {
  const list = h("div");
  /** @param {{ revisions: Revision[] }} history */
  const show = ({ revisions }) => list.append(...revisions.map((one) => drawRevision(name, one, revisions, rollBack)));
  call("GET", at("control", `v1/sites/${name}/history`)).then(show, (error) => showError(list, error));
  return h("section", { class: "history" }, h("h2", {}, "History"), list);
}
