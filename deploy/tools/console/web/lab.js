// The lab: four experiments. The console makes each step on a running cluster and keeps the record, so that a
// projector and a phone show the same; this page draws it.

import { waits, wire } from "./breaker.js";
import { animate, calm, choice, h, narrow, s } from "./draw.js";
import { lifelines } from "./lifelines.js";
import { get, live, on, send, watch } from "./live.js";
import { clearErrors, showError } from "./messages.js";
import { action, guard, notes, steps } from "./parts.js";

const PATIENCE = 90000; // milliseconds: a cluster may have to start
const FLIGHT = 0.7; // seconds from the edge to the origin
const MOST = 60; // requests that are drawn of half a second

const cities = () => (live.cluster?.regions ?? []).slice(0, 3).map(({ region: id, city: name }) => ({ id, name }));
const EXPERIMENTS = {
  cap: { link: "CAP", title: "CAP theorem: refuse or answer?", columns: ["CP", "AP"], lines: cities,
    text: "A replica that is cut off cannot know whether its value is still the newest. It may refuse, or answer with what it has.",
    ways: ["A replica that is cut off", ["cp", "Refuses (CP)"], ["ap", "Answers (AP)"]] },
  copies: { link: "Cache busting", title: "Cache busting: who sees the fix?", columns: ["Found"], lines: cities, everywhere: true,
    text: "Each region keeps a copy of the page, which may be old for a minute. A purge removes the copies." },
  orders: { link: "Idempotency", title: "Idempotency: is a retry safe?", columns: ["Found"],
    lines: () => ["Client", "Edge", "Order book"].map((name) => ({ id: name, name })),
    text: "A lost reply looks like a lost order. With an idempotency key it does no harm to order again." },
  breaker: { link: "Circuit breaker", title: "Circuit breaker: wait or fail fast?", columns: ["Breaker", "Retries", "No limit"], lines: () => [],
    text: "Clients keep requesting new pages. Once the circuit breaker is open, no client waits for the origin. Unlimited retries overload a failing origin.",
    ways: ["The edge has", ["breaker", "A breaker"], ["retries", "Few retries"], ["storm", "No limit"]] },
};
const MARKS = { done: "done", refused: "fail", old: "old" };
const PHASES = { closed: ["Closed", "all pass"], open: ["Open", "all blocked"], "half-open": ["Half-open", "probes only"], "ramping-up": ["Ramping up", "some pass"] };

/// Clients, an edge, the switch and the origin, with those who wait before it; below how long each waited.
function patients(signal) {
  const small = narrow.matches, width = small ? 400 : 940, y = small ? 62 : 82;
  const at = small ? { clients: 8, edge: 128, from: 194, to: 254, origin: 384 } : { clients: 12, edge: 250, from: 440, to: 590, origin: 925 };
  const cable = wire({ width, height: y + 62, y, at, label: "Clients, an edge, its breaker, and the origin" });
  const [clients, edge, blade, origin] = [[0, "start"], [at.edge, "middle"], [(at.from + at.to) / 2, "middle"], [width, "end"]].map(([x, anchor]) => {
    const lines = ["strong", ""].map((kind, at) => s("text", { class: kind, x, y: y + 36 + 20 * at, "text-anchor": anchor }));
    cable.element.append(...lines);
    return (...texts) => lines.forEach((line, at) => { line.textContent = texts[at]; });
  });
  const heights = waits({ width, height: small ? 260 : 360, span: small ? 20 : 40 });
  let told = null, heard = 0, flights = [], queue = [], pace = [];
  // Each dot is a request that the origin has counted, on its way from the edge.
  const fly = (now) => {
    flights = flights.filter((from) => now - from < FLIGHT);
    cable.move({ out: queue, miss: flights.filter((from) => now > from).map((from) => [at.edge + 16 + ((now - from) / FLIGHT) * (at.origin - at.edge - 32), y]) });
  };
  const draw = () => heights.show({ ...told, now: told.now + Math.min(1, (performance.now() - heard) / 1000) });
  const show = ({ now, requests, phases, turns, arrived = 0, edge: name }) => {
    told = { now, phases, turns, requests: requests.map(([at, took, failed]) => ({ at, took, failed })) };
    heard = performance.now();
    const phase = phases.at(-1)?.phase ?? "closed", waiting = told.requests.filter(({ took }) => took === null).length;
    cable.turn(phase);
    queue = Array.from({ length: Math.min(waiting, 140) }, (_, one) => [at.origin - 24 - 9 * Math.floor(one / 7), y - 12 - 9 * (one % 7)]);
    pace = [...pace, arrived].slice(-4); // of two seconds
    const begun = performance.now() / 1000, rate = Math.round(pace.reduce((all, one) => all + one, 0) * (2 / pace.length)), state = turns.at(-1)?.text ?? "is fine";
    if (!calm.matches && !document.hidden) flights.push(...Array.from({ length: Math.min(arrived, MOST) }, (_, one) => begun + (one / arrived) * 0.5));
    fly(begun);
    clients("Clients", small ? "10/s" : "10 requests/s");
    edge("Edge", name);
    blade(...PHASES[phase] ?? [phase, ""]);
    origin("Origin", waiting > 2 && small ? `${waiting} waiting` : `${state}, ${rate}${small ? "" : " requests"}/s${waiting > 2 ? `, ${waiting} waiting` : ""}`);
    draw();
  };
  show({ now: 0, requests: [], phases: [], turns: [], edge: "" });
  animate(signal, (now) => { if (heights.element.isConnected && told.requests.length > 0 && !calm.matches) { draw(); fly(now); } });
  const legend = h("ul", { class: "legend" }, h("li", { class: "miss" }, "answered by the origin"), h("li", { class: "fail" }, "error"), h("li", { class: "wait" }, "waiting"));
  const states = h("ul", { class: "legend states" }, Object.entries(PHASES).map(([phase, [text]]) =>
    h("li", {}, s("svg", { class: "strip", viewBox: "0 0 18 8", "aria-hidden": "true" }, s("path", { class: phase, d: "M0 4H18" })), text.toLowerCase())));
  return { elements: [cable.element, h("div", { class: "between" }, h("h2", {}, `Latency of each request, last ${small ? 20 : 40} s`), legend), heights.element, states], show };
}

export function labPage(page, { path, signal }) {
  const name = Object.hasOwn(EXPERIMENTS, path[0]) ? path[0] : "cap", about = EXPERIMENTS[name];
  const chapters = h("nav", { class: "chapters", "aria-label": "Experiments" }, Object.entries(EXPERIMENTS).map(([one, { link }]) =>
    h("a", { href: `#lab/${one}`, "aria-current": one === name && "page" }, link)));
  const told = h("p", { class: "told", role: "status" }), moment = h("p", { class: "moment quiet" });
  const table = notes("Results", about.columns), stage = h("div", { class: "stage" });
  // `latest` is the console's last experiment, or undefined until that is known; `view` is the last one of this tab.
  let latest, offered = "", view = null, looking = null, variant = about.ways?.[1][0], drawing = null, starting = false;

  // Does it, and says why if it was refused.
  const attempt = async (does) => {
    clearErrors();
    looking = null;
    try { await does(); } catch (error) { showError(told, error); }
  };
  const begin = () => attempt(async () => {
    const slow = setTimeout(() => { told.textContent = "Starting a separate cluster…"; }, 700);
    starting = true;
    try { show(await send("POST", "/v1/lab", { experiment: name, ...(variant && { variant }) }, { patience: PATIENCE })); } finally {
      starting = false;
      clearTimeout(slow);
      told.textContent = "";
      show(latest); // a start that fails has ended the previous one too
    }
  });
  const end = () => attempt(async () => {
    show(await send("DELETE", `/v1/lab/${latest.id}`, undefined, { patience: PATIENCE }));
    buttons.element.querySelector(".next")?.focus();
  });
  const findElsewhere = () => (latest?.running && latest.experiment !== name ? EXPERIMENTS[latest.experiment] : null);
  const act = (step) => (step === "begin" ? begin() : attempt(async () => show(await send("POST", `/v1/lab/${view.id}/steps`, { step }, { patience: PATIENCE }))));
  const other = () => { const [, ...all] = about.ways ?? []; return all[(all.findIndex(([way]) => way === variant) + 1) % all.length]; };
  const pick = (way) => { variant = way; const input = ways?.querySelector(`[value="${way}"]`); if (input) input.checked = true; };
  const turn = (way) => { pick(way); return begin(); };
  const forth = () => {
    if (latest === undefined) return undefined;
    if (looking !== null) { looking = looking + 2 < view.rows.length ? looking + 1 : null; return draw(); }
    if (!view?.running) return begin();
    if (view.steps.length === 0) return undefined; // it is still being prepared
    return view.next ? act(view.next) : other() && turn(other()[0]);
  };
  const back = () => { if (view?.rows.length && name !== "breaker") { looking = Math.max(0, (looking ?? view.rows.length - 1) - 1); draw(); } };
  const buttons = steps({ signal, act, forth, back });
  const ways = about.ways && guard(choice(about.ways[0], "way", about.ways.slice(1), variant, turn));
  const again = action("Start again", { click: begin, told }), elsewhere = h("p", { class: "elsewhere", role: "status" });
  const controls = h("div", { class: "controls" }, again, action("End the experiment", { click: end, told }));

  // What is drawn stays while the same takes part.
  const build = ({ lines, wall }) => {
    const of = JSON.stringify(lines);
    if (drawing?.of === of || (name === "breaker" && drawing)) return;
    if (name === "breaker") {
      const { elements, show: move } = patients(signal);
      drawing = { move };
      stage.replaceChildren(...elements);
      return;
    }
    const life = lifelines(lines, { wall, look: (index) => { looking = index; draw(); } });
    const heads = (row) => Object.fromEntries(row.heads.map((head, at) => [lines[at].id, head]));
    drawing = { of, show: (rows) => life.show(rows.map((row) => ({ ...row, heads: heads(row), ...(about.everywhere && { on: "all" }) })), looking) };
    stage.replaceChildren(life.element, moment);
  };
  // Buttons stay while they say the same, so that one keeps its focus.
  const drawButtons = () => {
    const runs = view?.running, away = findElsewhere(), last = runs && view.steps.length > 0 && !view.next && other();
    const start = { name: "begin", text: away ? `End ${away.link}, and start this one` : view ? "Start again" : "Start", command: "meridian demo" };
    const list = runs ? view.steps : latest === undefined ? [] : [start], next = runs ? view.next : "begin", now = JSON.stringify([list, next, last]);
    if (now === offered) return;
    offered = now;
    buttons.show(list, next, last ? [action(`Now: ${last[1]}`, { class: "next", click: forth })] : []);
    elsewhere.replaceChildren(...away ? [h("a", { href: `#lab/${latest.experiment}` }, away.link), " is still running."] : []);
    again.hidden = !runs;
  };
  const draw = () => {
    drawButtons();
    controls.hidden = !latest?.running;
    for (const link of chapters.children) link.classList.toggle("running", Boolean(latest?.running) && link.hash === `#lab/${latest.experiment}`);
    build(view ?? { lines: about.lines(), wall: name === "cap" });
    drawing.show?.(view?.rows ?? []);
    moment.textContent = looking === null ? "" : `Showing the state at ${view.rows[looking].at.toFixed(1)} s.${view.running ? " The cluster keeps running." : ""}`;
    table.element.hidden = !view;
    if (view) table.show(view.notes.map(({ name: row, cells }) => [row, ...cells.map(({ text, kind }) => (text ? [text, MARKS[kind]] : ["not tried", "quiet"]))]));
  };
  function show(next) {
    if (signal.aborted) return;
    if (next && next.id === latest?.id && next.change < latest.change) return; // the stream was faster than an answer
    // Every page follows an experiment that has just started, and the link "Lab" leads to the running one.
    const follows = next?.running && (latest === undefined ? !path[0] : next.id !== latest?.id);
    latest = next;
    if (follows && next.experiment !== name) return location.replace(`#lab/${next.experiment}`);
    if (starting && !next?.running) return; // the previous one has ended
    if (next?.experiment === name) {
      if (next.id !== view?.id) looking = null;
      view = next;
      pick(view.variant);
    } else if (view) {
      view = { ...view, running: false, steps: [], next: null }; // also if the console was started again
    }
    draw();
  }

  const isFromTab = document.activeElement.matches(".chapters a");
  page.replaceChildren(h("div", { class: "lab" },
    h("div", { class: "guide" }, chapters, h("div", { class: "title" }, h("h1", {}, about.title), h("p", {}, about.text)), elsewhere, ways, buttons.element, controls, told, table.element),
    stage));
  if (isFromTab) chapters.querySelector("[aria-current]").focus();
  draw();
  on("waits", signal, (told) => { if (view?.running) drawing.move?.({ ...told, edge: view.lines[1].name }); });
  // The chart is drawn for one width, which changes when a phone or a tablet is turned.
  narrow.addEventListener("change", () => { drawing = null; draw(); }, { signal });
  on("state", signal, () => { if (!view) draw(); });
  // What is watched is kept alive: 45 s after the last page has left, the console heals what the experiment broke.
  watch(signal, "/v1/lab", show);
  // From one tab to the next the stream goes on, and repeats nothing.
  get("/v1/lab", signal).catch(() => null).then((found) => { if (latest === undefined) show(found); });
}
