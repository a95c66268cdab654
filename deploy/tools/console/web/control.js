// The control plane: its replicas, what consistency costs, the registers, and values in conflict.

import { drawConflict } from "./conflicts.js";
import { DASH, count, h, keep, many, ms } from "./draw.js";
import { at, live, on, watch } from "./live.js";
import { notes } from "./parts.js";
import { findProblems, lacksQuorum, nameProblem } from "./problems.js";
import { setText } from "./traffic-common.js";

const SHORT = 80; // characters of a value in the list

const ROLES = { leader: "Leader", follower: "Follower", candidate: "Candidate", learner: "Learner", single: "Standalone", peer: "Peer", stopped: "Stopped" };
const OPERATIONS = {
  purge: "Purge", "purge until at edges": "Purge propagation", "read purges": "Purge history read",
  "read config": "Config read", "write config": "Config write", "read edges": "Edge list read",
};
const cityOf = (code) => live.cluster.regions.find(({ region }) => region === code)?.city || code;
const json = (value, room) => JSON.stringify(value, null, room);
const brief = (value) => { const text = json(value); return text.length > SHORT ? `${text.slice(0, SHORT)}…` : text; };

/// Each replica hangs from a line, as regions do on the map.
function replica({ name, region }) {
  const role = h("b", { class: "share" }), term = h("p", { class: "quiet" }), lag = h("p", { class: "quiet" }), alarms = h("ul", { class: "alarms" });
  const element = h("section", { class: "replica" }, h("h3", {}, cityOf(region), " ", h("code", {}, name)), role, term, lag, alarms);
  return { element, show({ reachable, role: now, term: number, applied, lag: behind }) {
    element.classList.toggle("gone", !reachable);
    const node = live.cluster.nodes.find((one) => one.name === name);
    role.textContent = reachable ? ROLES[now] ?? now : node?.state === "healthy" ? "Isolated" : "Down";
    alarms.replaceChildren(...findProblems({ name, role: "control" }).filter(() => reachable).map((one) => h("li", { "data-tone": one.severity }, nameProblem(one))));
    role.className = reachable ? "share" : "share fail";
    const position = now === "peer" ? "Log index" : `Term ${number ?? DASH}, log index`; // peers elect no leader
    term.textContent = `${reachable ? position : `Last seen: ${position.toLowerCase()}`} ${count(applied)}`;
    lag.textContent = behind == null || !reachable ? "" : `Lag: ${many(behind, "entry", "entries")}`;
  } };
}

const priceRows = ({ rows, condition }) => rows.filter((row) => row.requests > 0 && row.condition === condition).map((row) => [
  [OPERATIONS[row.operation] ?? row.operation, " ", h("small", {}, row.level)], ms(row.p50_ms), ms(row.p99_ms),
  row.error_share > 0 ? [`${Math.ceil(row.error_share * 100)} % errors`, "fail"] : row.staleness_p99_ms > 0 ? `≤ ${ms(row.staleness_p99_ms)}` : ms(row.staleness_p99_ms)]);

export function controlPage(page, { signal }) {
  const title = h("h2", { class: "title" }), story = h("p"), told = h("p", { class: "told", role: "status" });
  const replicas = h("div", { class: "replicas" }), conflicts = h("div"), price = notes("API latency by consistency level", ["p50", "p99", "Staleness"]);
  const registers = h("table", { class: "registers" }, h("caption", {}, "Configuration"));
  const empty = h("p", { class: "quiet" }), free = h("p", { class: "quiet" });

  const showReplicas = keep(replicas, ({ name }) => name, replica);
  const showRegisters = keep(registers, ({ key }) => key, ({ key }) => {
    const opener = h("summary"), whole = h("pre");
    return { element: h("tbody", {}, h("tr", {}, h("th", { scope: "row" }, key), h("td", {}, h("details", {}, opener, whole)))), show(register) {
      setText(opener, register.siblings ? `${register.siblings.length} values` : brief(register.value));
      setText(whole, json(register.siblings ?? register.value, 2));
    } };
  });
  const cluster = () => {
    const { replicas: all = [], consistency } = live.cluster ?? {}, reach = all.filter(({ reachable }) => reachable), leader = reach.find(({ role }) => role === "leader");
    title.textContent = !live.cluster ? "Replicas" : lacksQuorum() ? "✕ No quorum" : `${reach.length} of ${many(all.length, "replica")} connected`;
    title.classList.toggle("fail", lacksQuorum() || reach.length < all.length);
    story.textContent = !live.cluster ? "" : /ap/.test(consistency) && !leader ? "Each replica answers on its own, and they exchange changes. Concurrent writes are both kept as a conflict."
      : all.length === 1 ? "A single replica needs no consensus, and its data has no other copy." : `The quorum is ${Math.floor(all.length / 2) + 1} of ${all.length} replicas. Without it, purges and configuration changes are rejected.`;
    if (live.cluster) showReplicas(all);
  };
  const showConflicts = keep(conflicts, ({ key, position }) => `${key} ${position}`, (one) => ({ element: drawConflict(one, told) }));
  watch(signal, at("control", "v1/config"), ({ registers: all }) => {
    showRegisters(all);
    empty.textContent = all.length ? "" : "No configuration key has a value yet.";
  }, ({ status, message }) => { // it needs the key
    showRegisters([]);
    empty.textContent = status === 401 ? "Open the link that meridian up printed to see the configuration." : `✕ ${message}`;
  });
  watch(signal, at("control", "v1/conflicts"), ({ conflicts: open }) => showConflicts(open.filter(({ kind }) => kind === "siblings")), () => showConflicts([]));
  watch(signal, at("control", "v1/pacelc"), (costs) => {
    const rows = priceRows(costs);
    price.show(rows);
    free.textContent = rows.length ? "" : "No requests yet. Requests of this console are not included.";
  });
  on("cluster problems", signal, cluster);
  page.replaceChildren(h("div", { class: "split" },
    h("div", { class: "guide" }, h("h1", {}, "Control plane"), story, price.element, free, told),
    h("div", { class: "stage" }, title, replicas, conflicts, h("div", { class: "wide" }, registers), empty)));
  cluster();
}
