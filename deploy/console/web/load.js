// Load tests: the hit ratio measured at the origin, claimed by the edges, and predicted by a simulation.

import { Cursor, createChart, formatMetric } from "./chart.js";
import { DASH, count, h, ms, percent } from "./draw.js";
import { get, live, on, send } from "./live.js";
import { action, notes, terminal } from "./parts.js";

const RATIOS = [{ key: "measured", label: "Measured", color: "blue thick" }, { key: "claimed", label: "Claimed", color: "amber dashed" }, { key: "predicted", label: "Predicted", color: "grey dotted" }];
const RATES = [{ key: "ok", label: "Successful", color: "blue" }, { key: "errors", label: "Errors", color: "red" }];

/// The hit ratios and the requests of a run over time.
function chart() {
  const cursor = new Cursor();
  const ratios = createChart({ title: "Hit ratio", unit: "of requests", type: "lines", minTop: 1, series: RATIOS, format: (share) => `${Math.round(share * 100)} %` }, cursor);
  const rates = createChart({ title: "Requests", unit: "per second", type: "stack", minTop: 1, series: RATES, format: formatMetric }, cursor);
  return { element: h("div", { class: "dashboard" }, ratios.element, rates.element), show(timeline, predicted) {
    const end = Math.max(timeline.at(-1)?.seconds ?? 0, 10), power = 10 ** Math.floor(Math.log10(end / 5));
    const gap = power * [1, 2, 5, 10].find((factor) => factor * power >= end / 5);
    const ticks = Array.from({ length: 6 }, (_, index) => ({ at: index * gap, text: `${index * gap} s` }));
    const steps = timeline.map(({ seconds: to, requests, errors, hit_ratio: measured, claimed_hit_ratio: claimed }, index) => {
      const from = timeline[index - 1]?.seconds ?? 0, length = Math.max(0.001, to - from);
      return { from, to, values: { measured, claimed, predicted, ok: (requests - errors) / length, errors: errors / length } };
    });
    const describe = (series, format) => (index) => {
      const { from, to, values } = steps[index];
      return { title: `${from.toFixed(1)} – ${to.toFixed(1)} s`, rows: Object.fromEntries(series.map(({ key }) => [key, [format(values[key])]])) };
    };
    ratios.show({ steps, ticks, end, describe: describe(RATIOS, percent) });
    rates.show({ steps, ticks, end, describe: describe(RATES, (rate) => `${count(rate)}/s`) });
  } };
}

const answers = ({ total, predicted, tool }) => [
  ["Measured", [percent(total.hit_ratio), "hit"], percent(total.byte_hit_ratio)],
  ["Claimed", percent(total.claimed_hit_ratio), DASH],
  ["Predicted", percent(predicted?.hit_ratio), percent(predicted?.byte_hit_ratio)],
  tool?.busy > 0.9 && ["Limited by", ["the generator", "fail"], ""],
];
const waits = ({ total: { requests, errors, requests_per_second: rate, latency_seconds: late } }) => [
  ["Requests", count(requests)], ["Requests/s", count(rate)],
  ["Errors", Object.keys(errors).length ? [Object.entries(errors).map(([kind, number]) => `${count(number)} ${kind}`).join(", "), "fail"] : "none"],
  late && ["Latency p50", ms(late.p50 * 1000)], late && ["Latency p99", ms(late.p99 * 1000)], late && ["Latency max", ms(late.max * 1000)],
];

export function loadPage(page, { signal }) {
  const requests = h("input", { type: "number", name: "requests", value: "10000", min: "1", max: "10000000", required: true });
  const rate = h("input", { type: "number", name: "rate", value: "200", min: "1", max: "100000", placeholder: "unlimited" });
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
    figures.show(report ? waits(report) : [["Latency p50", ms(last?.p50_seconds && last.p50_seconds * 1000)], ["Latency p99", ms(last?.p99_seconds && last.p99_seconds * 1000)]]);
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
    h("div", { class: "pair" }, h("label", {}, "Requests", requests), h("label", {}, "Requests/s", rate)), start, stop);
  page.replaceChildren(h("div", { class: "split" },
    h("div", { class: "guide" }, h("h1", {}, "Load test"),
      h("p", {}, "The hit ratio is measured by counting requests at the origin, claimed by the Cache-Status headers of the edges, and predicted by a simulation."),
      form, terminal(command, form), told, ratios.element, figures.element),
    h("div", { class: "stage" }, title, drawing.element)));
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
