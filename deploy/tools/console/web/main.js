// Which page is shown, in which light, and what every page says of the cluster.

import { h } from "./draw.js";
import { controlPage } from "./control.js";
import { edgesPage } from "./edges.js";
import { isDown } from "./figures.js";
import { follow, live, on, send, takeKey } from "./live.js";
import { loadPage } from "./load.js";
import { labPage } from "./lab.js";
import { mapPage } from "./map.js";
import { clearErrors, noteTroubles } from "./messages.js";
import { originsPage } from "./origins.js";
import { outagePage } from "./outage.js";
import { action, refresh } from "./parts.js";
import { createBanner, followProblems, listFailures, listProblems } from "./problems.js";
import { purgesPage } from "./purges.js";
import { trafficPage } from "./traffic.js";

/// A page whose files load when it is first opened.
const onDemand = (file) => (page, route) => {
  page.replaceChildren();
  import(file).then(({ drawPage }) => route.signal.aborted || drawPage(page, route),
    () => route.signal.aborted || page.append("✕ Cannot load this page: reload the tab."));
};

/// By what the address says behind `#`. A page is a function of its element, and of `{ path, signal }`:
/// the rest of the address, and what aborts when the page is left.
const PAGES = {
  map: ["Overview", mapPage],
  sites: ["Sites", onDemand("./sites.js")],
  traffic: ["Traffic", trafficPage],
  edges: ["Edges", edgesPage],
  origins: ["Origins", originsPage],
  outage: ["Outage", outagePage],
  purges: ["Purges", purgesPage],
  control: ["Control", controlPage],
  load: ["Load", loadPage],
  lab: ["Lab", labPage],
};

const noPage = (page) => page.replaceChildren(h("div", { class: "missing" },
  h("h1", {}, "No such page"), h("p", {}, h("a", { href: "#map" }, "Go to the overview"), ".")));

const page = document.getElementById("page"), nav = document.querySelector(".top nav");
nav.append(...Object.entries(PAGES).map(([name, [text]]) => h("a", { href: `#${name}` }, text)));

let shown = new AbortController(), pageName = "";
const word = (text) => { try { return decodeURIComponent(text); } catch { return text; } };
function go() {
  takeKey();
  shown.abort();
  shown = new AbortController();
  const [name, ...path] = (location.hash.slice(1) || "map").split("/").map(word);
  const [text, draw] = Object.hasOwn(PAGES, name) ? PAGES[name] : ["No such page", noPage];
  page.className = `page-${Object.hasOwn(PAGES, name) ? name : "none"}`;
  pageName = text;
  showTitle();
  draw(page, { path, signal: shown.signal });
  for (const link of nav.children) {
    if (link.hash === `#${name}`) link.setAttribute("aria-current", "page"); else link.removeAttribute("aria-current");
  }
  scrollTo(0, 0);
}

function showTitle() {
  const [worst, ...others] = listFailures(), icon = document.querySelector("[rel=icon]"), file = worst ? "alarm.svg" : "meridian.svg";
  const alarm = worst && `${worst.severity === "critical" ? "✕" : "▲"} ${worst.title}${others.length ? ` (+${others.length})` : ""}`;
  document.title = [alarm, pageName, "Meridian"].filter(Boolean).join(" · ");
  if (icon.getAttribute("href") !== file) icon.setAttribute("href", file);
}

// Notices on every page: no key, and faults that were injected on purpose.
const notice = document.querySelector(".notice"), heal = action("Heal", { command: "meridian net heal", click: () => send("DELETE", "/v1/cuts") });
let said = "";
function tell() {
  const { state, cluster } = live, broken = state === "live" ? cluster.broken ?? [] : [];
  const lines = [
    state === "locked" && ["Open the link that ", h("code", {}, "meridian up"), " printed to read"],
    ...broken.map(({ what, text }) => (what === "faults" ? [h("a", { href: "#origins" }, text)] : [text])),
  ].filter(Boolean).map((line) => h("p", {}, line));
  const now = lines.map((line) => line.textContent).join("\n"), links = broken.findLastIndex(({ what }) => what === "cut" || what === "links");
  document.documentElement.dataset.state = state;
  if (now !== said) {
    if (links >= 0) lines[lines.length - broken.length + links].append(" ", heal);
    notice.replaceChildren(...lines);
  }
  said = now;
  queueMicrotask(refresh); // once the page has shown its buttons
}
const forever = new AbortController().signal;
on("state cluster", forever, tell);
const showBanner = createBanner(document.querySelector(".banner"));
on("state problems", forever, () => {
  showBanner();
  showTitle();
});

on("state cluster problems", forever, () => noteTroubles([
  ...listProblems().map(({ code, subject, affected }) => `${code} ${subject} ${affected.name}`),
  ...(live.cluster?.nodes ?? []).filter(isDown).map(({ name }) => name),
  ...(live.cluster?.broken ?? []).map(({ text }) => text),
]));
addEventListener("input", clearErrors, { capture: true });

// A button acts once for a double click, or for a key that is held: it may have become its opposite by then.
const ignoreRepeat = (event) => {
  if (!event.target.closest?.("button")) return;
  event.preventDefault();
  event.stopPropagation();
};
addEventListener("click", (event) => { if (event.detail > 1) ignoreRepeat(event); }, { capture: true });
addEventListener("keydown", (event) => { if (event.repeat && event.key === "Enter") ignoreRepeat(event); }, { capture: true });
// Not a link: what follows `#` names a page.
document.querySelector(".skip").addEventListener("click", () => page.focus());

const root = document.documentElement, dark = matchMedia("(prefers-color-scheme: dark)");
const light = (scheme) => { root.dataset.theme = scheme; };
const follows = () => light(dark.matches ? "dark" : "light");
follows();
dark.addEventListener("change", follows);
document.querySelector(".theme").addEventListener("click", () => light(root.dataset.theme === "dark" ? "light" : "dark"));
addEventListener("hashchange", go);
followProblems(forever);
go();
follow();
