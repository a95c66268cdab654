// The top lists: URLs, clients and user agents.

import { choice, count, h, keep, ms, size } from "./draw.js";
import { createLinkButton, createUrlMenu, setText } from "./traffic-common.js";

/**
 * @typedef {import("./traffic-common.js").TopRow} TopRow
 * @typedef {import("./traffic-common.js").ShowRequests} ShowRequests
 * @typedef {{ label: string, note: string, empty: string, color: string, format: (value: number) => string }} List
 */

export const TOP_ROWS = 15;

const SAMPLED = "Estimates: hits are sampled.";

/** @param {number} micros */
const formatMicros = (micros) => (micros < 600e6 ? ms(micros / 1000) : `${count(micros / 60e6)} min`);

/** @type {Record<string, List>} */
const LISTS = {
  requests: { label: "Requests", note: `URLs by requests. ${SAMPLED}`, empty: "No requests.", color: "", format: count },
  bytes: { label: "Bytes", note: `URLs by bytes sent. ${SAMPLED}`, empty: "No bytes were sent.", color: "", format: size },
  misses: { label: "Misses", note: "URLs by misses.", empty: "No misses.", color: "miss", format: count },
  "origin-time": { label: "Origin time", note: "URLs by the total time of their misses.", empty: "No misses.", color: "miss", format: formatMicros },
  errors: { label: "Errors", note: "URLs by responses with status 5xx.", empty: "No response had status 5xx.", color: "fail", format: count },
  clients: { label: "Clients", note: `Client addresses by requests. ${SAMPLED}`, empty: "No clients.", color: "", format: count },
  "user-agents": { label: "Agents", note: `User agents by requests. ${SAMPLED}`, empty: "No user agents.", color: "", format: count },
};

/**
 * @param {string} list
 * @param {string} name
 * @param {ShowRequests} showRequests
 */
function createRow(list, name, showRequests) {
  const { color, format } = LISTS[list], value = h("td"), bar = h("i", { class: `amount ${color}` });
  const label = list === "user-agents" ? h("span", { title: name }, name || "(none)")
    : list === "clients" ? createLinkButton(name, () => showRequests({ client: name }))
      : createUrlMenu(name, (filters) => showRequests(list === "errors" ? { ...filters, status: "5xx" } : filters));
  const element = h("tr", {}, h("th", { scope: "row" }, h("div", { class: "clipped" }, label), bar), value);
  return { element, show(/** @type {TopRow & { share: number }} */ row) {
    value.replaceChildren(format(row.value), row.error ? h("small", {}, `at least ${format(Math.max(0, row.value - row.error))}`) : "");
    bar.style.setProperty("--share", row.share);
  } };
}

/**
 * @param {string | undefined} wanted The name of the first list to show.
 * @param {ShowRequests} showRequests
 * @param {() => void} onChange
 */
export function createTop(wanted, showRequests, onChange) {
  /** @type {Record<string, TopRow[]>} */
  let top = {};
  let list = wanted && Object.hasOwn(LISTS, wanted) ? wanted : "misses", siteArgument = "";
  const body = h("tbody"), note = h("p", { class: "quiet" }), command = h("code");
  const fill = keep(body, (/** @type {TopRow} */ row) => `${list} ${row.name}`, (/** @type {TopRow} */ row) => createRow(list, row.name, showRequests));
  const draw = () => {
    const rows = (top[list] ?? []).slice(0, TOP_ROWS), focused = body.contains(document.activeElement) ? document.activeElement : null;
    fill(rows.map((row) => ({ ...row, share: row.value / (rows[0].value || 1) })));
    if (focused instanceof HTMLElement) focused.focus({ preventScroll: true }); // a row that moves loses the focus
    setText(note, rows.length ? LISTS[list].note : LISTS[list].empty);
    setText(command, `meridian traffic top${siteArgument} --by ${list}`);
  };
  const options = Object.entries(LISTS).map(([name, { label }]) => [name, label]);
  const lists = choice(h("span", { class: "unseen" }, "Top list"), "list", options, list, (/** @type {string} */ name) => {
    list = name;
    draw();
    onChange();
  });
  const element = h("section", { class: "top-lists" }, h("h2", {}, "Top lists"), lists, note,
    h("table", { "aria-label": "Top list" }, body), h("p", { class: "terminal" }, command));
  return {
    element,
    getList: () => list,
    /** @param {string} name */
    reveal(name) {
      const option = lists.querySelector(`[value="${name}"]`);
      option.click();
      option.focus({ preventScroll: true });
      element.scrollIntoView({ block: "nearest" });
    },
    /**
     * @param {Record<string, TopRow[]>} latest
     * @param {string} argument
     */
    show(latest, argument) {
      [top, siteArgument] = [latest, argument];
      if (!body.querySelector(":popover-open")) draw(); // a row that moves closes its menu
    },
  };
}
