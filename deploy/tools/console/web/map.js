// The overview: key figures, and the map of where requests are answered. A hit stays with its region, a miss travels to the origin.
// Each region's meridian leaves the map and becomes the line that its figures hang from.

import { describeDrain, listRegionSteps } from "./drains.js";
import { animate, calm, crosses, dots, h, many, ms, percent, s } from "./draw.js";
import { RATIO_SECONDS, course, edgesOf, isDown, names, share, total } from "./figures.js";
import { LAND } from "./land.js";
import { live, on, send } from "./live.js";
import { createSummary, drawAlarm, findOriginAlarm, findRegionAlarms, hasFailingLink } from "./map-health.js";
import { action, item, menu, quoted } from "./parts.js";
import { formatErrorRate, formatRate, hasManyErrors } from "./stats.js";

const WIDTH = 1344, CELL = WIDTH / LAND.columns, HEIGHT = LAND.rows * CELL, DROP = 26;
const MOST = 30; // dots a second, of one kind: if there are more requests, a dot counts more of them
const FEW = 4; // regions with room for a button each
const MAX_ALARMS = 2; // lines below a region

const across = (longitude) => (((longitude - LAND.west + 360) % 360) / 360) * WIDTH;
const down = (latitude) => Math.min(HEIGHT, Math.max(0, ((LAND.north - latitude) / LAND.step) * CELL));
const place = ({ latitude, longitude }) => (latitude == null ? null : [across(longitude), down(latitude)]);

function land() {
  const bits = atob(LAND.bits), points = [];
  for (let cell = 0; cell < LAND.rows * LAND.columns; cell++) {
    if (bits.charCodeAt(cell >> 3) & (128 >> (cell & 7))) {
      points.push([((cell % LAND.columns) + 0.5) * CELL, (Math.floor(cell / LAND.columns) + 0.5) * CELL]);
    }
  }
  return dots(points);
}

/// Columns side by side, each as near to its meridian as the others let it be.
function placed(wanted, width, room) {
  const order = wanted.map((x, index) => [x, index]).sort((a, b) => a[0] - b[0]);
  const left = order.map(([x]) => Math.min(x, room - width));
  for (let n = 1; n < left.length; n++) left[n] = Math.max(left[n], left[n - 1] + width);
  for (let n = left.length - 1, most = room - width; n >= 0; n--, most = left[n + 1] - width) left[n] = Math.min(left[n], most);
  const found = [];
  order.forEach(([, index], n) => { found[index] = Math.max(0, left[n]); });
  return found;
}

/// The last minute of a region: what the edge answered, on top of what the origin had to, below what failed.
function minute(seconds) {
  const most = Math.max(...seconds.map((second) => second.requests), 1), tall = 40;
  const bars = (from, to) => seconds.map((second, n) => (to(second) > from(second)
    ? `M${n * 3 + 1.5} ${(tall - (from(second) / most) * tall).toFixed(1)}V${(tall - (to(second) / most) * tall).toFixed(1)}` : "")).join("");
  const [origin, edge] = [(second) => second.misses, (second) => second.misses + second.hits];
  return { miss: bars(() => 0, origin), hit: bars(origin, edge), fail: bars(edge, (second) => second.misses + second.hits + second.errors) };
}

/// How many requests a dot counts: 1, 10, 100. It changes late, so that the legend can be read.
function unit(rate, now) {
  if (rate / now <= 2 * MOST && (now === 1 || rate / now >= MOST / 12)) return now;
  let one = 1;
  while (rate / one > MOST) one *= 10;
  return one;
}

function regionMenu(region, told) {
  const { region: code, city, cut } = live.cluster.regions.find(({ region: one }) => one === region.region) ?? region;
  const name = quoted(code);
  return [
    ...listRegionSteps(code).map(({ text, command, click }) => item(text, command, { told, click })),
    cut
      ? item("Heal the network", "meridian net heal", { told, click: () => send("DELETE", "/v1/cuts") })
      : item(`Cut ${city || code} off`, `meridian net cut ${name} rest`, {
        told, click: () => send("POST", "/v1/cuts", { region: code }),
        bars: () => (live.cluster.direct ? "`up --direct` has no links that could be cut" : ""),
      }),
    h("a", { href: `#edges/${encodeURIComponent(code)}` }, "Show edges"),
  ];
}

/// What hangs from a region's meridian; `ask(kind)` lets a dot travel.
function column(region, roomy, ask) {
  const code = region.region, told = h("p", { class: "told", role: "status" });
  const ratio = h("b", { class: "share" }), meaning = h("small"), alarms = h("ul", { class: "alarms" }), pace = h("p", { class: "quiet" }), edges = h("p", { class: "quiet" });
  const bars = { miss: s("path", { class: "bars miss" }), hit: s("path", { class: "bars hit" }), fail: s("path", { class: "bars fail" }) };
  let again = null;
  const click = async () => {
    const path = again ?? `/?page=${Date.now().toString(36)}`;
    const { status, took_ms: took, cache_status: says = "" } = await send("POST", "/v1/ask", { from: code, path });
    const kind = status >= 500 ? "fail" : /;\s*hit\b/.test(says) ? "hit" : "miss";
    ask(kind);
    again = again === null && kind === "miss" ? path : null;
    button.textContent = again ? "Request it again" : "Request a new page";
    told.title = says;
    if (kind === "fail") throw new Error(`${status} after ${ms(took)}`);
    told.replaceChildren(status >= 300 ? `Status ${status} after ` : kind === "hit" ? "From the cache: " : "From the origin: ", h("b", { class: kind }, ms(took)));
  };
  const command = () => `curl -si ${quoted(`${live.cluster?.site ?? ""}${again ?? "/"}`)} -H 'Meridian-From: ${code}'`;
  const button = action("Request a new page", { click, told, command });
  const [opener, list] = menu([region.city || code, " ", region.city && h("code", {}, code)], `Change ${region.city || code}`, () => regionMenu(region, told));
  const element = h("section", { class: "region", "aria-label": region.city || code }, h("h2", {}, opener), list,
    h("p", { class: "figure" }, ratio, " ", meaning), pace, s("svg", { class: "minute", viewBox: "0 0 180 40", "aria-hidden": "true" }, Object.values(bars)), alarms, roomy ? button : edges, told);
  return { element, show(now) {
    const nodes = edgesOf(code), sick = nodes.filter(isDown), seconds = course(names(nodes)), last = total(seconds.slice(-10));
    const recent = total(seconds.slice(-RATIO_SECONDS)), isOut = sick.length > 0 && sick.length === nodes.length, found = findRegionAlarms(code);
    [ratio.textContent, meaning.textContent] = isOut ? ["Down", ""]
      : hasManyErrors(recent) ? [formatErrorRate(recent.errors, recent.requests), "errors"] : [percent(share(recent)), "hits"];
    ratio.classList.toggle("fail", isOut || hasManyErrors(recent));
    pace.textContent = `${formatRate(last.requests / 10)} requests/s`;
    alarms.replaceChildren(...[now.cut && "cut off from the others", describeDrain(code)].filter(Boolean).map((text) => h("li", {}, text)),
      ...found.slice(0, MAX_ALARMS).map(({ severity, text }) => h("li", { "data-tone": severity }, text)),
      found.length > MAX_ALARMS ? h("li", {}, `and ${found.length - MAX_ALARMS} more`) : "");
    edges.replaceChildren(many(nodes.length, "edge"), ...(sick.length ? [h("b", { class: "fail" }, `, ${sick.length} down`)] : []));
    const drawn = minute(seconds);
    for (const kind in bars) bars[kind].setAttribute("d", drawn[kind]);
  } };
}

export function mapPage(page, { signal }) {
  const head = createSummary(), hitText = h("li", { class: "hit" }), missText = h("li", { class: "miss" }), failText = h("li", { class: "fail", hidden: true }, "an error");
  const moving = { hit: s("path", { class: "dots hit" }), miss: s("path", { class: "dots miss" }), fail: s("path", { class: "crosses fail" }), asked: s("path", { class: "dots asked" }) };
  const fixed = s("g"), marks = s("g"), alarms = s("g"), columns = h("div", { class: "regions" });
  const world = s("svg", { class: "world", viewBox: `0 0 ${WIDTH} ${HEIGHT + DROP}`, role: "img" },
    s("path", { class: "land", d: land() }), fixed, Object.values(moving), marks, alarms);
  const globe = h("div", { class: "globe" }, world, columns);
  page.replaceChildren(h("div", { class: "head" }, head.title, head.hint, h("ul", { class: "legend" }, hitText, missText, failText)), head.stats, globe);

  const flights = [], counts = { hit: 10, miss: 1, fail: 1 }, left = {};
  let regions = [], drawn = "", home = [0, 0], originMark = s("g");
  const fly = (region, kind, from, who = kind) => region.spot && flights.push({ region, kind, from, who, angle: Math.random() * 2 * Math.PI });
  const bend = ([x, y]) => [(x + home[0]) / 2, Math.min(y, home[1]) - Math.abs(x - home[0]) * 0.2 - 12];
  const way = (spot, done) => {
    const [cx, cy] = bend(spot), rest = 1 - done;
    return [rest * rest * spot[0] + 2 * rest * done * cx + done * done * home[0], rest * rest * spot[1] + 2 * rest * done * cy + done * done * home[1]];
  };

  const build = () => {
    const { regions: list, origins = [] } = live.cluster, roomy = list.length <= FEW;
    const origin = origins[0] && (place(origins[0]) ?? place(list.find(({ region }) => region === origins[0].region) ?? {}));
    regions = list.map((region) => {
      const one = { code: region.region, spot: place(region) };
      one.column = column(region, roomy, (kind) => fly(one, kind, performance.now() / 1000, kind === "fail" ? "fail" : "asked"));
      one.line = s("path", { class: "meridian" });
      return one;
    });
    const seen = regions.filter(({ spot }) => spot);
    home = origin ?? [WIDTH / 2, 14]; // where it is not known: at the edge of the map
    if (seen.some(({ spot: [x, y] }) => Math.hypot(x - home[0], y - home[1]) < 40)) home = [home[0] - 44, home[1] - 36];
    for (const one of seen) {
      one.route = s("path", { class: "route", d: `M${one.spot}Q${bend(one.spot)} ${home}` });
      one.mark = s("circle", { class: "spot", cx: one.spot[0], cy: one.spot[1], r: 7 });
    }
    fixed.replaceChildren(...seen.flatMap(({ line, route }) => [line, route]));
    originMark = s("g", {}, s("rect", { class: "origin", x: home[0] - 7, y: home[1] - 7, width: 14, height: 14 }),
      s("text", { class: "place", x: home[0] - 15, y: home[1] + 5, "text-anchor": "end" }, "Origin"));
    marks.replaceChildren(...seen.map(({ mark }) => mark), originMark);
    world.setAttribute("aria-label", `World map: ${list.map(({ city, region }) => city || region).join(", ")}${origins[0]?.city ? `, and the origin in ${origins[0].city}` : ""}`);
    globe.classList.toggle("many", !roomy);
    columns.replaceChildren(...regions.map((one) => one.column.element));
    hang();
  };

  // A column is as wide as its words, whatever the size of the map: where it hangs depends on both.
  const hang = () => {
    if (!regions.length) return;
    const wide = world.clientWidth || WIDTH, room = parseFloat(getComputedStyle(document.documentElement).fontSize) * (regions.length > FEW ? 10.2 : 12.4);
    const lefts = placed(regions.map(({ spot }) => spot?.[0] ?? WIDTH), (room * WIDTH) / wide, WIDTH);
    globe.classList.toggle("listed", room * regions.length > wide); // too many to hang side by side
    regions.forEach(({ spot, line, column: { element } }, index) => {
      if (spot) line.setAttribute("d", `M${spot.map((to) => to.toFixed(1)).join(" ")}V${HEIGHT}L${lefts[index].toFixed(1)} ${HEIGHT + DROP}`);
      element.style.setProperty("--left", `${(100 * lefts[index]) / WIDTH}%`);
    });
  };
  const watch = new ResizeObserver(hang);
  watch.observe(world);
  signal.addEventListener("abort", () => watch.disconnect());

  const showAlarms = () => {
    const origin = findOriginAlarm(), seen = regions.filter(({ spot }) => spot);
    originMark.setAttribute("visibility", origin ? "hidden" : "visible");
    alarms.replaceChildren(
      ...seen.filter(({ code, spot }) => hasFailingLink(code) && Math.hypot(spot[0] - home[0], spot[1] - home[1]) > 100)
        .map(({ spot }) => s("path", { class: "break", d: crosses([way(spot, 0.5)], 8) })),
      ...seen.flatMap(({ code, spot }) => findRegionAlarms(code).slice(0, 1).map((alarm) => drawAlarm(alarm, spot, spot[0] > WIDTH * 0.8))),
      origin ? drawAlarm(origin, home, home[0] > WIDTH * 0.15) : "");
  };

  const tell = () => {
    head.show();
    if (!live.cluster) return;
    const shape = JSON.stringify([live.cluster.regions.map(({ region, city, latitude, longitude }) => [region, city, latitude, longitude]), live.cluster.origins?.map(({ region }) => region)]);
    if (shape !== drawn) { drawn = shape; build(); }
    for (const one of regions) {
      const now = live.cluster.regions.find(({ region }) => region === one.code), nodes = edgesOf(one.code);
      one.column.show(now);
      const off = now.cut ? " cut" : nodes.length && nodes.every((node) => node.drained || isDown(node)) ? " off" : "";
      one.mark?.setAttribute("class", `spot${off}`);
      one.route?.setAttribute("class", `route${hasFailingLink(one.code) ? " failing" : off}`);
    }
    showAlarms();
    const all = total(course(names(edgesOf()), 10));
    counts.hit = unit(all.hits / 10, counts.hit);
    counts.miss = unit(all.attempts / 10, counts.miss);
    counts.fail = unit(all.errors / 10, counts.fail);
    hitText.textContent = `= ${many(counts.hit, "cache hit")}`;
    missText.textContent = `= ${many(counts.miss, "origin request")}`;
    failText.textContent = `= ${many(counts.fail, "error")}`;
    failText.hidden = all.errors === 0;
  };
  const second = () => {
    tell();
    if (document.hidden || calm.matches) return;
    const now = performance.now() / 1000;
    for (const region of regions) {
      const [last] = course(names(edgesOf(region.code)), 1);
      for (const [kind, number] of [["hit", last.hits], ["miss", last.attempts], ["fail", last.errors]]) {
        // What is less than a dot waits for the next second: each dot counts requests.
        const due = (left[region.code + kind] ?? 0) + number / counts[kind], whole = Math.min(Math.floor(due), 4 * MOST);
        left[region.code + kind] = due % 1;
        for (let n = 0; n < whole; n++) fly(region, kind, now + Math.random());
      }
    }
  };
  on("second", signal, second);
  on("cluster state problems", signal, tell);
  tell();

  animate(signal, (now) => {
    const seen = { hit: [], miss: [], fail: [], asked: [] };
    for (let n = flights.length - 1; n >= 0; n--) {
      const { region: { spot }, kind, who, from, angle } = flights[n], done = (now - from) / (kind === "miss" ? 1.8 : 0.7);
      if (done > 1) { flights.splice(n, 1); continue; }
      if (done < 0) continue;
      if (kind === "miss") seen[who].push(way(spot, 1 - Math.abs(1 - 2 * done)));
      else seen[who].push([spot[0] + Math.cos(angle) * 34 * (1 - done), spot[1] + Math.sin(angle) * 34 * (1 - done)]);
    }
    for (const kind in moving) moving[kind].setAttribute("d", kind === "fail" ? crosses(seen.fail, 4) : dots(seen[kind]));
  });
}
