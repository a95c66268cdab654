// Lifelines: each that takes part is a line, time runs down, and a cut is a wall before the last of them.

import { h } from "./draw.js";

/// `lines`: `{ id, name }` from left to right. `wall`: the last one may be cut off. `look(index)`: a
/// visitor wants to see an earlier moment.
///
/// `show(rows, looking)`: each row is
/// `{ at, on, kind, say, more, arrows: [{ from, to, stopped }], cut, heads: { ID: { value, note, refuses, old, split } } }`;
/// `on` is a line, "all" or "wall", `kind` is `done`, `refused` or `old`, `looking` an index or null.
export function lifelines(lines, { wall = false, look = () => {} } = {}) {
  const last = lines.length - 1, beyond = (at) => (wall && at === last ? 1 : 0);
  const column = Object.fromEntries(lines.map(({ id }, at) => [id, 2 + at + beyond(at)]));
  const barrier = 2 + last;
  const put = (made, from, to = from + 1) => {
    made.style.setProperty("--from", from);
    made.style.setProperty("--to", to);
    return made;
  };
  const heads = lines.map(({ id, name }) => {
    const value = h("b", { class: "value" }), note = h("p", { class: "quiet" });
    return { id, value, note, element: put(h("section", {}, h("h2", {}, name), value, note), column[id]) };
  });
  const top = h("div", { class: "heads" }, heads.map(({ element }) => element));
  const record = h("ol", { class: "record" }), heard = h("p", { class: "unseen", role: "status" });
  const element = h("div", { class: "lifelines" }, top, record, heard);
  element.style.setProperty("--columns", `var(--time) repeat(${last}, minmax(0, 1fr)) ${wall ? "var(--wall)" : ""} minmax(0, 1fr)`);

  const arrow = ({ from, to, stopped }) => {
    const [a, b] = [column[from], stopped && wall ? barrier : column[to]];
    return put(h("i", { class: `arrow${b < a ? " back" : ""}${stopped ? " stopped" : ""}` }), Math.min(a, b), Math.max(a, b));
  };
  const lives = () => lines.map(({ id }) => put(h("i", { class: "life" }), column[id]));
  // What happens to all is said across the lines, and each of them shows its own result.
  const results = (states) => lines.flatMap(({ id, name }) => {
    const { value, note, old, refuses } = states[id] ?? {};
    return [h("i", { class: `event${refuses ? " refused" : old ? " old" : ""}` }),
      h("p", { class: "result" }, h("span", { class: "where" }, `${name}: `), h("b", {}, value), h("small", {}, note))].map((made) => put(made, column[id]));
  });
  const line = ({ at, on, kind = "done", say, more, arrows = [], cut, heads: states }, index, looking) =>
    h("li", { class: `${on === "all" ? "all" : kind}${cut ? " cut" : ""}${looking === null || index <= looking ? "" : " later"}` },
      h("button", { type: "button", class: "when", title: "Look at this moment", click: () => look(index) }, `${at.toFixed(1)} s`),
      lives(), wall && put(h("i", { class: "wall" }), barrier), arrows.map(arrow),
      column[on] && put(h("i", { class: "event" }), column[on]),
      put(h("p", { class: `say${column[on] || on === "all" ? "" : " at-wall"}` },
        column[on] && h("span", { class: "where" }, `${lines.find(({ id }) => id === on).name}: `), h("b", {}, say), more && h("small", {}, more)),
      on === "all" ? 2 : column[on] ?? barrier - 1, on === "all" ? -1 : column[on] ? undefined : barrier + 1),
      on === "all" && results(states));

  return { element, show(rows, looking = null) {
    const focused = record.contains(document.activeElement), seen = rows[looking ?? rows.length - 1];
    for (const { id, value, note } of heads) {
      const head = seen?.heads?.[id] ?? {};
      value.textContent = head.value ?? "";
      value.className = `value${head.refuses ? " refuses" : ""}${head.old ? " old" : ""}${head.split ? " split" : ""}`;
      note.textContent = head.note ?? "";
    }
    record.replaceChildren(...rows.map((row, index) => line(row, index, looking)),
      h("li", { class: `rest${seen?.cut ? " cut" : ""}`, "aria-hidden": "true" }, lives(), wall && put(h("i", { class: "wall" }), barrier)));
    if (focused) record.querySelectorAll(".when")[looking ?? rows.length - 1]?.focus();
    if (seen) heard.textContent = `${lines.find(({ id }) => id === seen.on)?.name ?? (seen.on === "all" ? "All regions" : "Network")}: ${seen.say}${seen.more ? `, ${seen.more}` : ""}`;
  } };
}
