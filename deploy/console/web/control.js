// The control plane: its replicas, what consistency costs, the registers, and values in conflict.

import { DASH, clock, count, h, keep, many, ms } from "./draw.js";
import { at, live, on, send, watch } from "./live.js";
import { action, notes, quoted } from "./parts.js";

const SHORT = 80; // characters of a value in the list

const ROLES = { leader: "leads", follower: "follows", candidate: "is a candidate", learner: "learns", single: "is the only replica", peer: "is a peer", stopped: "has stopped" };
const cityOf = (code) => live.cluster.regions.find(({ region }) => region === code)?.city || code;
const path = (key) => key.split("/").map(encodeURIComponent).join("/"); // the slashes of a key are those of the path
const json = (value, room) => JSON.stringify(value, null, room);
const brief = (value) => { const text = json(value); return text.length > SHORT ? `${text.slice(0, SHORT)}…` : text; };

/// Each replica hangs from a line, as regions do on the map.
function replica({ name, region }) {
  const role = h("b", { class: "share" }), term = h("p", { class: "quiet" }), lag = h("p", { class: "quiet" });
  const element = h("section", { class: "replica" }, h("h3", {}, cityOf(region), " ", h("code", {}, name)), role, term, lag);
  return { element, show({ reachable, role: now, term: number, applied, lag: behind }) {
    element.classList.toggle("gone", !reachable);
    role.textContent = reachable ? ROLES[now] ?? now : "no answer";
    role.className = reachable ? "share" : "share fail";
    term.textContent = `${reachable ? "" : "last known: "}term ${number ?? DASH}, entry ${count(applied)}`;
    lag.textContent = behind == null ? "" : behind === 0 ? "has every entry" : `${many(behind, "entry", "entries")} behind`;
  } };
}

/// A register with several values: one of them is chosen.
function conflict(told) {
  return ({ key, siblings, effective, etag }) => {
    const value = ({ value: one, removed, by, at: when, replica: where }) => {
      const command = `meridian config resolve ${quoted(key)} ${quoted(json(one ?? null))}`;
      const click = () => send("POST", at("control", `v1/conflicts/${path(key)}/resolve`), { value: one ?? null }, { "If-Match": etag });
      return h("li", {}, h("pre", {}, removed ? "removed" : json(one, 1)), h("p", { class: "quiet" }, `${by} at ${where}, ${clock(when)}`,
        json(one) === json(effective) ? ". Edges use it until one is chosen." : ""), !removed && action("Choose", { command, click, told }));
    };
    return { element: h("section", { class: "conflict" }, h("h3", {}, `${key} has ${siblings.length} values`), h("ul", {}, siblings.map(value))) };
  };
}

const priceRows = ({ rows, condition }) => rows.filter((row) => row.requests > 0 && row.condition === condition).map((row) => [
  `${row.operation}, ${row.level}`, ms(row.p50_ms), ms(row.p99_ms),
  row.error_share > 0 ? [`${Math.ceil(row.error_share * 100)} % refused`, "fail"] : row.staleness_p99_ms > 0 ? `≤ ${ms(row.staleness_p99_ms)}` : ms(row.staleness_p99_ms)]);

export function controlPage(page, { signal }) {
  const title = h("h1"), story = h("p"), told = h("p", { class: "told", role: "status" });
  const replicas = h("div", { class: "replicas" }), conflicts = h("div"), price = notes("What consistency costs", ["Median", "99 %", "Staleness"]);
  const registers = h("table", { class: "registers" }, h("caption", {}, "Configuration"));
  const empty = h("p", { class: "quiet" }), free = h("p", { class: "quiet" });

  const showReplicas = keep(replicas, ({ name }) => name, replica);
  const showRegisters = keep(registers, ({ key }) => key, ({ key }) => {
    const opener = h("summary"), whole = h("pre");
    return { element: h("tbody", {}, h("tr", {}, h("th", { scope: "row" }, key), h("td", {}, h("details", {}, opener, whole)))), show(register) {
      const value = register.siblings ? `${register.siblings.length} values` : brief(register.value);
      if (opener.textContent === value && !register.siblings) return;
      opener.textContent = value;
      whole.textContent = json(register.value ?? register.siblings, 2);
    } };
  });
  const cluster = () => {
    const { replicas: all = [], consistency } = live.cluster ?? {}, reach = all.filter(({ reachable }) => reachable), leader = reach.find(({ role }) => role === "leader");
    title.textContent = !live.cluster ? "The control plane" : reach.length === all.length ? `${all.length === 1 ? "One replica decides" : `All ${all.length} replicas answer`}`
      : `${reach.length} of ${all.length} replicas answer`;
    story.textContent = !live.cluster ? "" : /ap/.test(consistency) && !leader ? "Each replica answers on its own, and they exchange changes. Concurrent writes are both kept as a conflict."
      : all.length === 1 ? "A single replica needs no consensus, and its data has no other copy." : `A change takes effect once ${Math.floor(all.length / 2) + 1} of ${all.length} have it. Without them, reads and writes are refused.`;
    if (live.cluster) showReplicas(all);
  };
  const showConflicts = keep(conflicts, ({ key, position }) => `${key} ${position}`, conflict(told));
  watch(signal, at("control", "v1/config"), ({ registers: all }) => {
    showRegisters(all);
    empty.textContent = all.length ? "" : "No configuration key has a value yet.";
  }, ({ status, message }) => { // it needs the key
    showRegisters([]);
    empty.textContent = status === 401 ? "Open the link that meridian up printed to see the configuration." : `✕ ${message}`;
  });
  watch(signal, at("control", "v1/conflicts"), ({ conflicts: open }) => showConflicts(open.filter(({ kind }) => kind === "siblings")));
  watch(signal, at("control", "v1/pacelc"), (costs) => {
    const rows = priceRows(costs);
    price.show(rows);
    free.textContent = rows.length ? "" : "No requests yet. Requests of this console are not included.";
  });
  on("cluster", signal, cluster);
  page.replaceChildren(h("div", { class: "split" },
    h("div", { class: "guide" }, title, story, price.element, free, told),
    h("div", { class: "stage" }, replicas, conflicts, h("div", { class: "wide" }, registers), empty)));
  cluster();
}
