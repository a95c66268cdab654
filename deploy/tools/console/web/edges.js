// The edges: what happens to a URL, and each edge with what it has stored. The sick come first.

import { planEdgeStep } from "./drains.js";
import { DASH, h, keep, many, narrow, percent, size } from "./draw.js";
import { answer, describeOutage, silent } from "./explain.js";
import { RATIO_SECONDS, course, edgesOf, isDown, share, total } from "./figures.js";
import { at, get, live, on, watch } from "./live.js";
import { action, notes, quoted, terminal } from "./parts.js";
import { findProblems, nameProblem } from "./problems.js";
import { formatErrorRate, formatRate, hasManyErrors } from "./stats.js";
import { setText } from "./traffic-common.js";

const PAGE = 50; // rows at a time
const OPEN = 4; // so many edges give their reasons at once

const cityOf = (code) => live.cluster.regions.find(({ region }) => region === code)?.city || code;

/// "What happens to this URL?", asked at the edge of each region that gets its requests.
function question(signal, only, place, initial) {
  const url = h("input", { name: "url", value: initial || "/", required: true, autocomplete: "off", autocapitalize: "none", spellcheck: "false", "aria-label": "URL or path" });
  const told = h("p", { class: "told", role: "status" });
  const command = () => `meridian explain ${quoted(url.value.trim() || "/")}${only ? ` --region ${only}` : ""}`;
  const click = async () => {
    const target = url.value.trim().toWellFormed() || "/";
    place.replaceChildren();
    told.replaceChildren();
    const rows = await get(`/v1/explain?url=${encodeURIComponent(target)}&region=${encodeURIComponent(only ?? "")}`, signal);
    const first = rows.findIndex(({ words }) => words), describeError = ({ error }) => error ?? "its version differs from that of the console";
    if (first < 0) throw new Error(describeError(rows[0]));
    const title = (row) => (only ? row.edge : cityOf(row.region));
    place.replaceChildren(...rows.map((row, n) => (row.words ? answer(title(row), row, narrow.matches ? n === first : rows.length <= OPEN) : silent(title(row), describeError(row)))));
    const lines = [...place.children].map((section) => section.insertBefore(h("p", { class: "quiet outage" }), section.querySelector("details")));
    const show = (describe) => lines.forEach((line, n) => { line.textContent = `In an outage: ${describe(rows[n].region)}`; });
    get(`/v1/outage?url=${encodeURIComponent(target)}`, signal)
      .then((report) => show((region) => describeOutage(report, region)), (error) => show(() => `unknown (${error.message})`));
    told.textContent = "Done. Explaining a URL does not change the cache.";
  };
  const ask = action("Explain", { type: "submit", class: "next", command, click, told, free: true });
  const form = h("form", { submit: (event) => event.preventDefault() }, h("div", { class: "line" }, url, ask));
  const first = new AbortController(); // the URL of the address, once the edges are known
  signal.addEventListener("abort", () => first.abort());
  const begin = () => { if (live.cluster && initial) { first.abort(); ask.click(); } };
  on("cluster", first.signal, begin);
  queueMicrotask(begin);
  return h("div", { class: "guide" }, h("h1", {}, "Edges"), h("h2", {}, "Explain a URL"),
    h("p", {}, "Enter a path or a URL to see whether each region has it cached, and why."), form, terminal(command, form), told);
}

/// What one edge says of itself, asked when its row is opened.
function inside(node, signal) {
  const table = notes(""), told = h("p", { class: "told", role: "status" }, "…");
  const show = (status) => {
    const { store, control, hit_ratio_estimates: estimates } = status, twice = estimates.find(({ memory }) => memory === 2), now = estimates.find(({ memory }) => memory === 1);
    told.replaceChildren();
    table.show([
      ...findProblems(node).map((one) => ["Problem", [one.message, "fail"]]),
      ["Cache", `${many(store.urls, "URL")}, ${size(store.bytes)} of ${size(store.capacity_bytes)}`],
      twice && ["With twice the memory", `${percent(twice.hit_ratio)} hits${now ? ` instead of ${percent(now.hit_ratio)}` : ""}`],
      ["Pinned", many(store.pinned_urls, "URL")],
      ["Control plane", !control ? "not used" : control.reachable ? "reachable" : ["✕ unreachable", "fail"]],
      control && ["Purge lag", control.staleness_seconds == null ? "unknown" : `≤ ${control.staleness_seconds.toFixed(1)} s`],
      ["Clients", many(status.client_connections, "connection")],
      ["Address", h("a", { href: node.url }, node.url)],
    ]);
  };
  watch(signal, at(node.name, "v1/status"), show, (error) => told.replaceChildren(h("span", { class: "fail" }, `✕ ${error.message}`)));
  return [told, table.element];
}

/// A row, and below it what the edge says, once it is opened.
function row(node, signal) {
  const cells = { state: h("td"), ratio: h("td"), errors: h("td"), pace: h("td"), store: h("td") };
  let step = planEdgeStep(node);
  const told = h("td", { class: "told", colspan: 7, role: "status" }), drain = action(step.text, { told, command: () => step.command, click: () => step.click() });
  const more = h("tr", { hidden: true }, h("td", { colspan: 7 })), opener = h("button", { type: "button", class: "opens", "aria-expanded": "false" }, node.name);
  let closed = new AbortController();
  signal.addEventListener("abort", () => closed.abort());
  opener.addEventListener("click", () => {
    more.hidden = !more.hidden;
    opener.setAttribute("aria-expanded", String(!more.hidden));
    closed.abort();
    if (more.hidden) return;
    closed = new AbortController();
    more.firstChild.replaceChildren(...inside(node, closed.signal));
  });
  const element = h("tbody", {}, h("tr", {}, h("th", { scope: "row" }, opener, " ", h("small", {}, cityOf(node.region))), Object.values(cells), h("td", {}, drain)), h("tr", {}, told), more);
  return { element, show(now) {
    const { state, name, stored, drained } = now;
    step = planEdgeStep(now);
    setText(drain, step.text);
    drain.ariaLabel = `${step.text}: ${name}`;
    const seconds = course([name]), last = total(seconds.slice(-10)), sick = isDown({ state });
    const recent = total(seconds.slice(-RATIO_SECONDS)), [worst] = findProblems(node);
    cells.state.className = sick || worst?.severity === "critical" ? "fail" : worst ? "warn" : "";
    cells.state.textContent = !sick && worst ? nameProblem(worst) : !sick && drained ? "drained" : state;
    cells.ratio.textContent = percent(share(recent));
    cells.errors.className = hasManyErrors(recent) ? "fail" : "";
    cells.errors.textContent = formatErrorRate(recent.errors, recent.requests);
    cells.pace.textContent = sick && !last.requests ? DASH : formatRate(last.requests / 10);
    cells.store.textContent = size(stored);
  } };
}

export function edgesPage(page, { path: [only, url], signal }) {
  const title = h("h2", { class: "title" }), place = h("div", { class: "answers" }), more = h("button", { type: "button", hidden: true, click: () => { most += PAGE; show(); } });
  const table = h("table", { class: "edges" }, h("thead", {}, h("tr", {}, ["Edge", "Status", "Hit ratio", "Error rate", "Requests/s", "Cache size"].map((name) => h("th", { scope: "col" }, name)), h("td"))));
  const fill = keep(table, ({ name }) => name, (node) => row(node, signal));
  let most = PAGE, stores = {};
  const show = () => {
    if (!live.cluster) { title.textContent = "Edges"; return; }
    const nodes = edgesOf(only), sick = nodes.filter(isDown);
    const rank = (node) => (isDown(node) ? 0 : findProblems(node).length > 0 ? 1 : 2);
    const order = nodes.toSorted((one, other) => rank(one) - rank(other)).slice(0, most);
    const focused = table.contains(document.activeElement) ? document.activeElement : null;
    title.replaceChildren(`${only ? `${cityOf(only)}: ` : ""}${many(nodes.length, "edge")}`, sick.length ? h("span", { class: "fail" }, `, ${sick.length} down`) : "",
      ...(only ? [" ", h("a", { href: "#edges" }, "all regions")] : []));
    fill(order.map((node) => ({ ...node, stored: stores[node.name] })));
    focused?.focus({ preventScroll: true }); // a row that moves loses the focus
    more.hidden = nodes.length <= most;
    more.textContent = `Show ${Math.min(PAGE, nodes.length - most)} more of ${nodes.length}`;
  };
  page.replaceChildren(h("div", { class: "split" }, question(signal, only, place, url), h("div", { class: "stage" }, place, title, h("div", { class: "wide" }, table), more)));
  on("cluster second problems", signal, show);
  watch(signal, "/v1/stores", (told) => { stores = told.stores; show(); });
  show();
}
