// A breaker, drawn as what it is: a switch in the wire between an edge and its origin. And how long
// each client waited: time runs to the right, and a dot climbs while its client waits.

import { crosses, dots, s } from "./draw.js";

/// `at`: where things are from left to right: `clients` (or none), `edge`, `from` and `to` of the switch,
/// `origin`. `turn(phase)` moves the switch, `move({ out, miss, fail })` the requests in the wire.
export function wire({ width, height, y, at, label, round = false }) {
  const blade = s("path", { class: "blade", d: `M${at.from} ${y}H${at.to}` });
  blade.style.transformOrigin = `${at.from}px ${y}px`;
  const marks = { out: s("path", { class: "dots out" }), miss: s("path", { class: "dots miss" }), fail: s("path", { class: "crosses fail" }) };
  const half = at.size ?? 13, thing = (x) => (round
    ? s("circle", { class: "spot", cx: x, cy: y, r: half })
    : s("rect", { class: "origin", x: x - half, y: y - half, width: 2 * half, height: 2 * half }));
  const element = s("svg", { class: "wire", viewBox: `0 0 ${width} ${height}`, role: "img", "aria-label": label },
    s("path", { class: "cable", d: `M${at.clients ?? at.edge} ${y}H${at.from}M${at.to} ${y}H${at.origin}` }),
    Object.values(marks), blade,
    s("circle", { class: "contact", cx: at.from, cy: y, r: half / 2.2 }), s("circle", { class: "contact", cx: at.to, cy: y, r: half / 2.2 }),
    s("circle", { class: "spot", cx: at.edge, cy: y, r: half }), thing(at.origin));
  return {
    element,
    turn(phase) { blade.setAttribute("class", `blade ${phase}`); },
    move({ out = [], miss = [], fail = [] }) {
      marks.out.setAttribute("d", dots(out));
      marks.miss.setAttribute("d", dots(miss));
      marks.fail.setAttribute("d", crosses(fail));
    },
  };
}

/// The waits of clients over the last `span` seconds. `show({ now, requests, phases, turns })`: each request is
/// `{ at, took, failed }`, with `took` null while its client waits; each phase of the breaker `{ from, phase }`;
/// each turn `{ at, text }` is what was done to the origin. All times are seconds.
export function waits({ width, height, span = 40 }) {
  const left = 68, rise = (seconds) => height - (Math.log10(Math.max(seconds, 0.001) * 1000) / 4.1) * (height - 40);
  const marks = { miss: s("path", { class: "dots miss" }), fail: s("path", { class: "crosses fail" }), wait: s("path", { class: "dots wait" }) };
  const strip = s("g", { class: "strip" }), turned = s("g", { class: "turned" });
  const element = s("svg", { class: "waits", viewBox: `0 0 ${width} ${height + 44}`, role: "img", "aria-label": `Latency of each request over the last ${span} seconds` },
    [[0.001, "1 ms"], [0.01, "10 ms"], [0.1, "0.1 s"], [1, "1 s"], [10, "10 s"]].map(([seconds, text]) => [
      s("path", { class: "rule", d: `M${left} ${rise(seconds).toFixed(1)}H${width}` }),
      s("text", { x: left - 10, y: rise(seconds) + 5, "text-anchor": "end" }, text)]),
    turned, marks.wait, marks.miss, marks.fail, s("text", { x: left - 10, y: height + 37, "text-anchor": "end" }, "breaker"), strip);
  return { element, show({ now, requests, phases = [], turns = [] }) {
    const x = (at) => width - ((now - at) / span) * (width - left), seen = { miss: [], fail: [], wait: [] };
    for (const { at, took, failed } of requests) {
      if (now - at > span) continue;
      seen[took == null ? "wait" : failed ? "fail" : "miss"].push([x(at), rise(took ?? now - at)]);
    }
    marks.miss.setAttribute("d", dots(seen.miss));
    marks.fail.setAttribute("d", crosses(seen.fail, 2.5));
    marks.wait.setAttribute("d", dots(seen.wait));
    strip.replaceChildren(...phases.flatMap(({ from, phase }, index) => {
      const begin = Math.max(left, x(from)), end = x(phases[index + 1]?.from ?? now);
      if (end <= left) return [];
      return [s("path", { class: phase, d: `M${begin.toFixed(1)} ${height + 32}H${end.toFixed(1)}` })];
    }));
    turned.replaceChildren(...turns.filter(({ at }) => x(at) > left).flatMap(({ at, text }) => [
      s("path", { d: `M${x(at).toFixed(1)} 22V${height}` }), s("text", { x: x(at), y: 16, "text-anchor": x(at) > width - 20 ? "end" : "middle" }, text)]));
  } };
}
