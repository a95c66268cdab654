// Load tests: the hit ratio measured at the origin, claimed by the edges, and predicted by a simulation.

import { DASH, count, h, ms, percent, s } from "./draw.js";
import { get, live, on, send } from "./live.js";
import { action, notes, terminal } from "./parts.js";

const [WIDTH, HEIGHT, LEFT] = [900, 380, 60];

/// The course of a run: hit ratios from 0 to 100 %, and below them the requests of each second.
function chart() {
  const y = (share) => 14 + (1 - share) * (HEIGHT - 110);
  const lines = { measured: s("path", { class: "course measured" }), claimed: s("path", { class: "course claimed" }), predicted: s("path", { class: "course predicted" }) };
  const bars = s("path", { class: "bars" }), failed = s("path", { class: "bars fail" }), most = s("text", { x: LEFT - 8, y: HEIGHT - 52, "text-anchor": "end" }), end = s("text", { x: WIDTH, y: HEIGHT - 4, "text-anchor": "end" });
  const element = s("svg", { class: "chart", viewBox: `0 0 ${WIDTH} ${HEIGHT}`, role: "img", "aria-label": "Hit ratio and requests over time" },
    [0, 0.25, 0.5, 0.75, 1].map((share) => [s("path", { class: "rule", d: `M${LEFT} ${y(share)}H${WIDTH}` }), s("text", { x: LEFT - 8, y: y(share) + 5, "text-anchor": "end" }, `${share * 100} %`)]),
    bars, failed, Object.values(lines), most, end);
  return { element, show(steps, predicted) {
    const last = Math.max(steps.at(-1)?.seconds ?? 0, 10), x = (seconds) => LEFT + (seconds / last) * (WIDTH - LEFT);
    const course = (what) => steps.filter((step) => step[what] != null).map((step, n) => `${n ? "L" : "M"}${x(step.seconds).toFixed(1)} ${y(step[what]).toFixed(1)}`).join("");
    lines.measured.setAttribute("d", course("hit_ratio"));
    lines.claimed.setAttribute("d", course("claimed_hit_ratio"));
    lines.predicted.setAttribute("d", predicted == null ? "" : `M${LEFT} ${y(predicted).toFixed(1)}H${WIDTH}`);
    const pace = steps.map((step, n) => step.requests / Math.max(0.001, step.seconds - (steps[n - 1]?.seconds ?? 0))), high = Math.max(1, ...pace), base = HEIGHT - 22;
    const wide = Math.max(1, ((WIDTH - LEFT) / Math.max(steps.length, 10)) * 0.6);
    const bar = (n, to) => `M${(x(steps[n].seconds) - wide).toFixed(1)} ${base}V${(base - to * 46).toFixed(1)}`;
    bars.setAttribute("d", steps.map((step, n) => bar(n, pace[n] / high)).join(""));
    failed.setAttribute("d", steps.map((step, n) => (step.errors ? bar(n, (pace[n] / high) * (step.errors / step.requests)) : "")).join(""));
    for (const one of [bars, failed]) one.setAttribute("stroke-width", wide.toFixed(1));
    most.textContent = steps.length ? `${count(high)}/s` : "";
    end.textContent = `${last.toFixed(0)} s`;
  } };
}

const answers = ({ total, predicted, tool }) => [
  ["Measured", [percent(total.hit_ratio), "hit"], percent(total.byte_hit_ratio)],
  ["Claimed", percent(total.claimed_hit_ratio), DASH],
  ["Predicted", percent(predicted?.hit_ratio), percent(predicted?.byte_hit_ratio)],
  tool?.busy > 0.9 && ["Limited by", ["the generator", "fail"], ""],
];
const waits = ({ total: { requests, errors, requests_per_second: rate, latency_seconds: late } }) => [
  ["Requests", count(requests)], ["Per second", count(rate)],
  ["Errors", Object.keys(errors).length ? [Object.entries(errors).map(([kind, number]) => `${count(number)} ${kind}`).join(", "), "fail"] : "none"],
  late && ["Median", ms(late.p50 * 1000)], late && ["99 % within", ms(late.p99 * 1000)], late && ["Longest", ms(late.max * 1000)],
];

export function loadPage(page, { signal }) {
  const requests = h("input", { type: "number", name: "requests", value: "10000", min: "1", max: "10000000", required: true });
  const rate = h("input", { type: "number", name: "rate", value: "200", min: "1", max: "100000", placeholder: "as many as it can" });
  const told = h("p", { class: "told", role: "status" }), drawing = chart(), title = h("h2", { class: "title" }, "No load test yet");
  const ratios = notes("Hit ratio", ["Requests", "Bytes"]), figures = notes("Clients");
  const command = () => `meridian load --requests ${requests.value || 1}${rate.value ? ` --rate ${rate.value}` : ""}`;
  let run = null;
  const show = (now) => {
    if (now.running === undefined) return;
    const { running, sent, of, timeline = [], report, failure } = run = now;
    title.textContent = running ? `${count(sent)} of ${count(of)} requests` : failure ? "The load test failed" : report?.stopped ? "Stopped early" : `${count(report?.total.requests ?? sent)} requests`;
    drawing.show(report?.timeline ?? timeline, report?.predicted?.hit_ratio);
    const last = timeline.findLast((step) => step.claimed_hit_ratio != null), counted = timeline.findLast((step) => step.hit_ratio != null);
    ratios.show(report ? answers(report) : [["Measured", [percent(counted?.hit_ratio), "hit"], DASH], ["Claimed", percent(last?.claimed_hit_ratio), DASH], ["Predicted", "at the end", ""]]);
    figures.show(report ? waits(report) : [["Median", ms(last?.p50_seconds && last.p50_seconds * 1000)], ["99 % within", ms(last?.p99_seconds && last.p99_seconds * 1000)]]);
    for (const table of [ratios, figures]) table.element.hidden = false;
    told.textContent = failure ?? (report?.notes ?? []).map((note) => `${note[0].toUpperCase()}${note.slice(1)}.`).join(" ");
    told.className = failure ? "told fail" : "told";
    start.hidden = running;
    stop.hidden = !running;
  };
  const start = action("Start", { type: "submit", class: "next", told, command, click: async () => {
    show(await send("POST", "/v1/loads", { requests: Number(requests.value), ...(rate.value && { rate: Number(rate.value) }) }));
  } });
  const stop = action("Stop", { told, command: "Ctrl-C", hidden: true, click: () => send("DELETE", `/v1/loads/${run.id}`) });
  const form = h("form", { submit: (event) => event.preventDefault() },
    h("div", { class: "pair" }, h("label", {}, "Requests", requests), h("label", {}, "Per second", rate)), start, stop);
  page.replaceChildren(h("div", { class: "split" },
    h("div", { class: "guide" }, h("h1", {}, "Is the reported hit ratio correct?"),
      h("p", {}, "The hit ratio is measured: what clients received, minus what the origin sent. Next to it is what the edges claim, and what a simulation of the same requests predicts."),
      form, terminal(command, form), told, ratios.element, figures.element),
    h("div", { class: "stage" }, title, h("ul", { class: "legend courses" }, ["measured", "claimed", "predicted"].map((kind) => h("li", { class: kind }, kind))), drawing.element)));
  drawing.show([], null);
  for (const table of [ratios, figures]) table.element.hidden = true;
  on("load", signal, (now) => { if (!run || now.id === run.id || now.running) show(now); });
  // A run that began before this page was opened, or on another screen.
  const newest = async () => {
    const [last] = (await get("/v1/loads", signal)).loads;
    if (last && !run) show(await get(`/v1/loads/${last.id}`, signal));
  };
  const look = () => { if (live.state === "live") newest().catch(() => {}); };
  on("state", signal, look);
  look();
}
