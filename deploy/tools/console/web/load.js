// Load tests: the hit ratio measured at the origin, claimed by the edges, and predicted by a simulation.

import { Cursor, createChart, formatMetric } from "./chart.js";
import { DASH, choice, count, h, many, ms, percent } from "./draw.js";
import { get, live, on, send } from "./live.js";
import { action, notes, quoted, refresh, terminal } from "./parts.js";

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

const answers = ({ total, predicted, visitors, tool }) => [
  ["Measured", [percent(total.hit_ratio), "hit"], percent(total.byte_hit_ratio)],
  ["Claimed", percent(total.claimed_hit_ratio), DASH],
  ...[["… for pages", visitors?.pages], ["… for assets", visitors?.assets]].map(([name, counts]) => counts?.responses > 0 && [name, percent(counts.hits / counts.responses), DASH]),
  predicted && ["Predicted", percent(predicted.hit_ratio), percent(predicted.byte_hit_ratio)],
  tool?.busy > 0.9 && ["Limited by", ["the generator", "fail"], ""],
];
const waits = ({ total: { requests, errors, requests_per_second: rate, latency_seconds: late } }) => [
  ["Requests", count(requests)], ["Requests/s", count(rate)],
  ["Errors", Object.keys(errors).length ? [Object.entries(errors).map(([kind, number]) => `${count(number)} ${kind}`).join(", "), "fail"] : "none"],
  late && ["Latency p50", ms(late.p50 * 1000)], late && ["Latency p99", ms(late.p99 * 1000)], late && ["Latency max", ms(late.max * 1000)],
];

const toSentence = (text) => `${text[0].toUpperCase()}${text.slice(1).replace(/\.$/, "")}.`;

function nameRun({ running, sent, report, failure }) {
  if (running) return `Running: ${many(sent, "request")} so far`;
  if (failure) return "The load test failed";
  const clients = report.visitors ? `by ${many(report.visitors.visits, "visitor")}` : `for ${many(report.urls, "URL")}`;
  return `${many(report.total.requests, "request")} ${clients}${report.stopped ? ", stopped early" : ""}`;
}

/// What the figures rest on: which URLs were requested, and the doubts of the report.
function listNotes({ notices = [], report }) {
  const popularity = report?.assumes_popularity && "this assumes that the first URLs are the most popular. Visitors also request other URLs, and may hit less often";
  return [...notices, popularity, ...report?.notes ?? []].filter(Boolean).map((note) => h("p", {}, toSentence(note)));
}

const drawMisses = (misses = []) => (misses.length === 0 ? [] : [h("h3", {}, "What costs the origin most"),
  h("ul", {}, misses.map(({ path, cause, requests }) => h("li", {}, `${many(requests, "request")} for `, h("code", {}, path), `: ${cause}`)))]);

/// What to send. `read()` gives the body of the request, and `command()` the same as a command.
function settings() {
  const number = (name, value, max, more = { required: true }) => h("input", { type: "number", name, value, min: "1", max, ...more });
  const visitors = number("visitors", "20", "10000"), seconds = number("seconds", "30", "600");
  const requests = number("requests", "10000", "10000000"), rate = number("rate", "200", "100000", { placeholder: "unlimited" });
  const host = h("input", { name: "host", placeholder: "automatic", autocomplete: "off", autocapitalize: "none", spellcheck: "false" });
  const group = (text, ...fields) => h("fieldset", { class: "pair" }, fields.map(([name, input]) => h("label", {}, name, input)), h("p", { class: "quiet" }, text));
  const groups = {
    visitors: group("Each visitor opens the home page and follows links, with its own cookies and browser cache.", ["Visitors at a time", visitors], ["Seconds", seconds]),
    list: group("This repeats the URLs that the origin lists, or else those that are cached already or in the sitemap. It shows the speed, but flatters the hit ratio.",
      ["Requests", requests], ["Requests/s", rate]),
  };
  const choose = (kind) => { for (const name in groups) groups[name].hidden = groups[name].disabled = name !== kind; };
  choose("visitors");
  const read = () => ({
    ...groups.list.hidden ? { visitors: Number(visitors.value), seconds: Number(seconds.value) } : { requests: Number(requests.value), ...rate.value && { rate: Number(rate.value) } },
    ...host.value.trim() && { host: host.value.trim() },
  });
  const command = () => {
    const { seconds: time, ...options } = read();
    return `meridian load${Object.entries(options).map(([name, value]) => ` --${name} ${quoted(String(value))}`).join("")}${time === undefined ? "" : ` --think 1s --duration ${time}s`}`;
  };
  const kinds = choice("Send", "kind", [["visitors", "Visitors"], ["list", "Known URLs"]], "visitors", choose);
  return { fields: [kinds, Object.values(groups), h("div", { class: "pair" }, h("label", {}, "Host", host))], read, command };
}

export function loadPage(page, { signal }) {
  const { fields, read, command } = settings();
  const told = h("p", { class: "told", role: "status" }), drawing = chart(), title = h("h2", { class: "title" }, "No load test yet");
  const ratios = notes("Hit ratio", ["Requests", "Bytes"]), figures = notes("Clients"), remarks = h("div", { class: "remarks" }), misses = h("div", { class: "remarks" });
  const results = h("div", { class: "columns", hidden: true }, h("div", {}, ratios.element), h("div", {}, figures.element));
  let run = null;
  const show = (now) => {
    if (now.running === undefined) return;
    const { timeline = [], report, failure } = run = now;
    title.textContent = nameRun(now);
    drawing.show(report?.timeline ?? timeline, report?.predicted?.hit_ratio);
    const last = timeline.findLast((step) => step.claimed_hit_ratio != null), counted = timeline.findLast((step) => step.hit_ratio != null);
    ratios.show(report ? answers(report) : [["Measured", [percent(counted?.hit_ratio), "hit"], DASH], ["Claimed", percent(last?.claimed_hit_ratio), DASH]]);
    figures.show(report ? waits(report) : [["Latency p50", ms(last?.p50_seconds && last.p50_seconds * 1000)], ["Latency p99", ms(last?.p99_seconds && last.p99_seconds * 1000)]]);
    results.hidden = Boolean(failure) && !report;
    remarks.replaceChildren(failure ? h("p", { class: "fail" }, `✕ ${failure.replace("meridian: ", "")}`) : "", ...listNotes(now));
    misses.replaceChildren(...drawMisses(report?.visitors?.top_misses));
    refresh();
  };
  // Both buttons stay, so that the focus does too.
  const start = action("Start", { type: "submit", class: "next", told, command, bars: () => (run?.running ? "A load test is running." : ""), click: async () => {
    run = null; // a console that was started again repeats its ids
    const started = await send("POST", "/v1/loads", read());
    if (!run) show(started); // unless the stream was faster
  } });
  const stop = action("Stop", { told, command: "Ctrl-C", bars: () => (run?.running ? "" : "No load test is running."), click: () => send("DELETE", `/v1/loads/${run.id}`) });
  const form = h("form", { submit: (event) => event.preventDefault() }, fields, h("div", { class: "line" }, start, stop));
  page.replaceChildren(h("div", { class: "split" },
    h("div", { class: "guide" }, h("h1", {}, "Load test"), form, terminal(command, form), told),
    h("div", { class: "stage" }, title, remarks, results, misses, drawing.element,
      h("p", { class: "quiet" }, "The hit ratio is measured by counting requests to the origin, and claimed by the Cache-Status headers of the edges. For known URLs, a simulation also predicts it."))));
  drawing.show([], null);
  on("load", signal, (now) => { if (!run || now.id === run.id || now.running) show(now); });
  // A run that began before this page was opened, or on another screen. A console that was started again has none.
  const newest = async () => {
    const [last] = (await get("/v1/loads", signal)).loads;
    if (last) show(await get(`/v1/loads/${last.id}`, signal));
    else if (run?.running) show({ ...run, running: false, failure: "the console has stopped, and the load test with it" });
  };
  const look = () => { if (live.state === "live") newest().catch(() => {}); };
  on("state", signal, look);
  look();
}
