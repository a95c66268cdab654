// Purges: order one, and watch it arrive. Each edge is a mark at its time; one that is cut off stays open
// until it has caught up.

import { DASH, choice, clock, h, keep, many, ms, s } from "./draw.js";
import { edgesOf } from "./figures.js";
import { at, send, watch } from "./live.js";
import { action, quoted, terminal } from "./parts.js";

const NAMED = 14; // edges with a line of their own; more of them are marks on one line

const KINDS = [["url", "URL"], ["prefix", "Prefix"], ["tag", "Tag"], ["host", "Host"], ["all", "All"]];
const EXAMPLES = { url: "/", prefix: "/img/", tag: "news", host: "shop.example", all: "" };

export const word = (selector) => (selector.all ? "everything" : Object.entries(selector).map(([kind, value]) =>
  (kind === "url" ? value : `${kind} ${typeof value === "object" ? `${value.host ?? ""}${value.path ?? ""}` : value}`)).join(" "));
const selected = ({ selectors, soft, except_immutable: keepsImmutable }) => `${selectors.slice(0, 3).map(word).join(", ")}${selectors.length > 3 ? ` and ${selectors.length - 3} more` : ""}`
  + `${keepsImmutable ? " except immutable files" : ""}${soft ? " (soft)" : ""}`;
/// Without the key, the console cannot tell which site has the host of a URL.
const nameSites = ({ sites }) => (!sites ? DASH : sites.join(", ") || "All sites");

/// Asks before a purge that empties a whole site; `true` for any other.
function confirmPurge(kind, text, soft) {
  const isPrefix = kind === "prefix" || (kind === "url" && text.includes("*"));
  const coversSite = kind === "host" || (isPrefix && /^(https?:\/\/[^/]+|[^/]+(?=\/))?\/?(\*.*)?$/i.test(text));
  if (kind !== "all" && !(text && coversSite)) return true;
  const question = kind === "all" ? "Purge everything, of all sites?" : `Purge the whole site?\n\nThe ${kind === "host" ? "host" : "prefix"} ${text} covers all of it.`;
  return confirm(`${question}\n\n${soft ? "Every cached response must be revalidated" : "Every page must be fetched again"} from the origin.`);
}

/// The form: what to purge, and the same as a command. The console reads the text, as the command does.
/// `path` comes from a list whose rows stand for all its queries, which only a prefix covers. For a home page, that would be the whole site.
function order(ordered, path) {
  let kind = path && !/^(https?:\/\/)?[^/]*\/$/.test(path) ? "prefix" : "url";
  const text = h("input", { name: "what", value: path || "/", required: true, autocomplete: "off", autocapitalize: "none", spellcheck: "false", "aria-label": "What to purge" });
  const soft = h("input", { type: "checkbox", name: "soft" }), told = h("p", { class: "told", role: "status" });
  const covered = h("p", { class: "quiet", hidden: kind !== "prefix" }, "A prefix covers every query, and every longer path.");
  const command = () => `meridian purge ${kind === "all" ? "--all" : `--${kind} ${quoted(text.value)}`}${soft.checked ? " --soft" : ""} --wait effective`;
  const turn = (to) => {
    if (text.value === EXAMPLES[kind]) text.value = EXAMPLES[to];
    kind = to;
    covered.hidden = to !== "prefix";
    text.disabled = to === "all";
    text.required = to !== "all";
  };
  const click = async () => {
    told.textContent = "";
    if (!confirmPurge(kind, text.value.trim(), soft.checked)) {
      told.textContent = "Nothing was purged.";
      return;
    }
    const { id, edges, note } = await send("POST", "/v1/purges", { kind, text: text.value.toWellFormed(), soft: soft.checked });
    told.textContent = `Applied by ${edges.acked} of ${edges.partial ? "at least " : ""}${many(edges.total, "edge")}.${note ? ` ${note}.` : ""}`;
    ordered(id);
  };
  const form = h("form", { submit: (event) => event.preventDefault() }, choice("Purge by", "kind", KINDS, kind, turn),
    h("div", { class: "line" }, text, action("Purge", { type: "submit", class: "next", click, command, told })), covered,
    h("label", { class: "tick" }, soft, " Soft purge: mark as stale"));
  return [form, terminal(command, form), told];
}

/// When each edge had applied a purge: a line for each, or all on one line.
function arrivals({ delivery }) {
  const done = delivery.filter(({ state }) => state === "acked"), open = delivery.filter(({ state }) => state !== "acked");
  const longest = Math.max(10, ...done.map(({ latency_ms: late }) => late ?? 0)), share = (late) => (100 * late) / longest / 1.25;
  const mark = ({ edge, state, latency_ms: late }) => {
    const line = h("i", { class: state === "acked" ? "way" : "way open" });
    line.style.setProperty("--far", `${state === "acked" ? share(late ?? 0) : 100}%`);
    return h("li", {}, h("span", {}, edge), line,
      h("b", { class: state === "acked" ? "" : "fail" }, state === "acked" ? (late == null ? "applied" : ms(late)) : state === "lapsed" ? "stopped using its cache" : state === "unreachable" ? "unreachable, pending" : "pending"));
  };
  if (delivery.length <= NAMED) return h("ol", { class: "arrivals" }, [...done, ...open].map(mark));
  const column = new Map(), points = done.map(({ latency_ms: late }) => {
    const x = 6 + Math.round((share(late ?? 0) * 9) / 8) * 8, high = column.get(x) ?? 0;
    column.set(x, high + 1);
    return `M${x} ${94 - high * 8}h0`;
  });
  return h("div", {}, s("svg", { class: "crowd", viewBox: "0 0 920 124", role: "img", "aria-label": `${done.length} edges by the time at which they had applied it` },
    s("path", { class: "rule", d: "M0 100H920" }), s("path", { class: "dots out", d: points.join("") }),
    [0, 0.5, 1].map((part) => s("text", { x: 6 + part * 720, y: 119, "text-anchor": part ? "middle" : "start" }, ms(part * longest)))),
  open.length > 0 && h("p", { class: "fail" }, `Pending: ${open.slice(0, 10).map(({ edge }) => edge).join(", ")}${open.length > 10 ? ` and ${open.length - 10} more` : ""}`));
}

export function purgesPage(page, { path: [path], signal }) {
  const title = h("h2", { class: "title" }, "Latest purge"), drawn = h("div", { class: "drawn" }), problem = h("p", { class: "fail", role: "status", hidden: true });
  const table = h("table", { class: "purges" }, h("thead", {}, h("tr", {}, ["Target", "Site", "Edges", "Time", "User"].map((name) => h("th", { scope: "col" }, name)))));
  let chosen = null, newest = null, shown = null, leave = () => {};
  // One purge is watched in detail: the newest, or the one that was chosen.
  const one = () => {
    const id = chosen ?? newest;
    if (id === shown) return;
    shown = id;
    leave();
    leave = id ? watch(signal, at("control", `v1/purges/${encodeURIComponent(id)}`), show) : () => {};
  };
  const look = (id) => { chosen = id; one(); };
  const list = keep(table, ({ id }) => id, ({ id, at: when, by, ...purge }) => {
    const acked = h("td"), opener = h("button", { type: "button", class: "opens", click: () => look(id) }, selected(purge));
    const element = h("tbody", {}, h("tr", {}, h("th", { scope: "row" }, opener), h("td", {}, nameSites(purge)), acked, h("td", {}, clock(when)), h("td", {}, by)));
    return { element, show({ edges }) {
      acked.textContent = edges ? `${edges.acked} of ${edges.total}` : "";
      acked.className = edges && edges.acked < edges.total ? "fail" : "";
      if (id === (chosen ?? newest)) opener.setAttribute("aria-current", "true"); else opener.removeAttribute("aria-current");
    } };
  });
  const show = (purge) => {
    const { edges } = purge, last = Math.max(...purge.delivery.map(({ latency_ms: late }) => late ?? 0));
    title.replaceChildren("Purge ", h("code", {}, selected(purge)), " ", edges.acked === edges.total && !edges.partial ? `applied at ${many(edges.total, "edge")}${last > 0 ? ` in ${ms(last)}` : ""}`
      : h("span", { class: "fail" }, `applied at ${edges.acked} of ${edges.partial ? "at least " : ""}${many(edges.total, "edge")}`));
    drawn.replaceChildren(arrivals(purge));
  };
  watch(signal, "/v1/purges", ({ purges }) => {
    problem.hidden = true;
    newest = purges[0]?.id ?? null;
    if (!newest) drawn.replaceChildren(h("p", { class: "quiet" }, "No purges yet."));
    list(purges);
    table.hidden = purges.length === 0;
    one();
  }, (error) => Object.assign(problem, { hidden: false, textContent: `✕ ${error.message}` }));
  page.replaceChildren(h("div", { class: "split" },
    h("div", { class: "guide" }, h("h1", {}, "Purges"),
      h("p", {}, "A purge removes cached responses at all edges. An unreachable edge applies it when it reconnects."),
      order(look, path)),
    h("div", { class: "stage" }, problem, title, drawn, h("div", { class: "wide" }, table))));
  if (edgesOf().length === 0) drawn.replaceChildren();
}
