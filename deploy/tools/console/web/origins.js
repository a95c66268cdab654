// Each origin with its health and, for each edge, its breaker: a switch in the wire. Faults are injected here.

import { wire } from "./breaker.js";
import { animate, calm, choice, count, h, keep, many, ms } from "./draw.js";
import { at, live, on, send, watch } from "./live.js";
import { showError } from "./messages.js";
import { createOriginStatus, groupOrigins, isFailing } from "./origins-status.js";
import { action, guard, notes, quoted, terminal } from "./parts.js";

const MOST = 12; // requests of one kind and second in a wire
const MAX_ORIGINS = 20;
const FAULTS = {
  fine: ["None", []],
  fails: ["503", [{ path: "/*", status: 503 }]],
  slow: ["8 s delay", [{ path: "/*", delay: "8s" }]],
  hangs: ["Hang", [{ path: "/*", hang: true }]],
};
const NOW = { closed: "requests pass", open: "requests are blocked", "half-open": "only probes pass", "ramping-up": "a rising share passes" };

const origin = () => live.cluster?.origins?.[0];
const adminOf = (name) => live.cluster?.nodes.find((node) => node.name === name)?.admin ?? "";

/// What the origin does with every request.
function faults(signal) {
  const told = h("p", { class: "told", role: "status" });
  let chosen = "fine", orders = 0, last = Promise.resolve(), heard = null;
  const body = () => ({ faults: FAULTS[chosen][1] });
  const put = async () => {
    try {
      await send("PUT", at(origin().name, "v1/faults"), body(), { signal });
      told.textContent = "";
    } catch (error) { showError(told, error); }
    orders--;
    show();
  };
  const options = guard(choice("Inject a fault", "fault", Object.entries(FAULTS).map(([name, [text]]) => [name, text]), chosen, (to) => {
    chosen = to;
    orders++;
    heard = null; // what was true before must not turn the switch back
    line.show();
    last = last.then(put);
  }));
  const line = terminal(() => `curl -X PUT ${adminOf(origin()?.name)}/v1/faults --oauth2-bearer "$TOKEN" -d ${quoted(JSON.stringify(body()))}`);
  const element = h("div", { class: "faults" }, options, line, told);
  const foreign = h("p", { class: "quiet" }, "The origin is your own web server: the console cannot inject faults into it.");
  const show = () => {
    if (!heard || orders) return;
    const found = Object.entries(FAULTS).find(([, [, one]]) => JSON.stringify(one) === JSON.stringify(heard))?.[0];
    for (const input of options.querySelectorAll("input")) input.checked = input.value === found;
    chosen = found ?? chosen;
    line.show();
    if (!found) told.textContent = `${many(heard.length, "fault")} of another kind.`;
  };
  return { element, foreign, begin: () => watch(signal, at(origin().name, "v1/faults"), ({ faults: now }) => { heard = now; show(); }) };
}

const AT = { edge: 10, from: 150, to: 205, origin: 390, size: 8 }, Y = 15, LASTS = 1.2; // seconds on the way

/// The requests in a wire: one that a breaker refuses turns back at the switch.
function traffic(drawing) {
  let flights = [];
  return {
    send(asked, refused) {
      const now = performance.now() / 1000, some = (kind, number) => Array.from({ length: Math.min(number, MOST) }, () => ({ kind, from: now + Math.random() }));
      if (!calm.matches && !document.hidden) flights.push(...some("miss", asked), ...some("fail", refused));
    },
    frame(now) {
      const seen = { miss: [], fail: [] };
      flights = flights.filter(({ from }) => now - from < LASTS);
      for (const { kind, from } of flights) {
        const done = (now - from) / LASTS;
        if (done >= 0) seen[kind].push(kind === "miss" ? [AT.edge + done * (AT.origin - AT.edge), Y] : [AT.edge + (1 - Math.abs(1 - 2 * done)) * (AT.from - AT.edge), done < 0.5 ? Y : Y + 9]);
      }
      drawing.move(seen);
    },
  };
}

/// One edge, its breaker and its origin, with the switch for people.
function line({ name, of }, signal) {
  const drawing = wire({ width: 400, height: 30, y: Y, at: AT, round: of.shield, label: `${name}, its breaker, and ${of.name}` });
  const requests = traffic(drawing);
  let before = of;
  animate(signal, requests.frame);
  const state = h("b"), why = h("small"), told = h("p", { class: "told", role: "status" });
  const path = `v1/origins/${encodeURIComponent(of.name)}/breaker`;
  let wanted = "auto";
  const command = () => `curl -X PUT ${adminOf(name)}/${path} --oauth2-bearer "$TOKEN" -d ${quoted(JSON.stringify({ state: wanted }))}`;
  const order = (to) => action({ auto: "Auto", open: "Open", closed: "Close" }[to], { told, command: () => { wanted = to; return command(); },
    click: () => send("PUT", at(name, path), { state: to }) });
  const orders = { auto: order("auto"), open: order("open"), closed: order("closed") };
  const element = h("li", {}, h("span", {}, name), drawing.element, h("p", {}, state, " ", why),
    h("div", { class: "orders", role: "group", "aria-label": `Breaker of ${name}` }, Object.values(orders)), told);
  return { element, show({ of: now }) {
    const { breaker } = now;
    requests.send(now.attempts - before.attempts, breaker.refusals - before.breaker.refusals);
    before = now;
    drawing.turn(breaker.state);
    state.textContent = `Breaker ${breaker.state === "ramping-up" ? "ramping up" : breaker.state}`;
    element.classList.toggle("failing", isFailing(of.name, name));
    const load = [now.requests_waiting && `${count(now.requests_waiting)} queued`, now.requests_in_flight && `${count(now.requests_in_flight)} in flight`, now.latency_seconds != null && `p50 ${ms(now.latency_seconds * 1000)}`];
    why.textContent = breaker.set !== "auto" ? `set by an operator: ${NOW[breaker.state]}` : breaker.state === "closed" && load.some(Boolean) ? load.filter(Boolean).join(", ") : NOW[breaker.state];
    for (const to in orders) orders[to].setAttribute("aria-pressed", String(to === breaker.set));
  } };
}

function originCard(signal) {
  const status = createOriginStatus(), lines = h("ol", { class: "wires" });
  const showLines = keep(lines, ({ name }) => name, (one) => line(one, signal));
  const element = h("section", { class: "origin-card" }, status.element, lines);
  return { element, show(group) {
    element.dataset.tone = status.show(group);
    showLines(group.edges);
  } };
}

export function originsPage(page, { signal }) {
  const rest = h("p", { class: "quiet" }, "Loading…"), cards = h("div", { class: "origin-cards" });
  const sums = notes("Totals since the edges started"), form = faults(signal), place = h("div");
  let begun = false, views = [];
  const fill = keep(cards, ({ name }) => name, () => originCard(signal));
  const cluster = () => {
    if (!origin()) return;
    const wanted = live.cluster.foreign_origin ? form.foreign : form.element;
    if (place.firstChild !== wanted) place.replaceChildren(wanted);
    if (!begun && !live.cluster.foreign_origin) { begun = true; form.begin(); }
  };
  watch(signal, "/v1/origins", ({ edges, more }) => {
    const all = groupOrigins(edges), found = edges.flatMap(({ origins }) => origins);
    views = edges;
    fill(all.slice(0, MAX_ORIGINS));
    const sum = (what) => found.reduce((total, one) => total + one[what], 0), blocked = found.reduce((total, { breaker }) => total + breaker.refusals, 0);
    sums.show([["Origin requests", count(sum("requests"))], ["Attempts per request", (sum("attempts") / Math.max(1, sum("requests"))).toFixed(2)],
      ["Retries over budget", count(sum("retries_denied"))], ["Blocked by breakers", count(blocked)]]);
    const omitted = [more > 0 && many(more, "more edge"), all.length > MAX_ORIGINS && many(all.length - MAX_ORIGINS, "more origin")].filter(Boolean);
    rest.textContent = edges.length === 0 ? "No edge answers." : omitted.length ? `Not shown: ${omitted.join(", ")}.` : "";
  }, (error) => rest.replaceChildren(h("span", { class: "fail" }, `✕ ${error.message}`)));
  on("cluster", signal, cluster);
  on("problems", signal, () => fill(groupOrigins(views).slice(0, MAX_ORIGINS)));
  page.replaceChildren(h("div", { class: "split" },
    h("div", { class: "guide" }, h("h1", {}, "Origins"),
      h("p", {}, "Each edge has a circuit breaker for each origin. It opens when the origin fails or times out, so that clients do not wait and the origin can recover."), place, sums.element),
    h("div", { class: "stage" }, cards, rest)));
  cluster();
}
