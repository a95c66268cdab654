// The live requests of all edges, newest first. The edges apply the filters.

import { clock, count, h, many, ms, size } from "./draw.js";
import { get } from "./live.js";
import { quoted } from "./parts.js";
import { CAUSES, buildQuery, createLinkButton, createUrlMenu, describeUnreachable, setText, startPolling } from "./traffic-common.js";

/**
 * @typedef {import("./traffic-common.js").ShowRequests} ShowRequests
 * @typedef {object} Line
 * @property {number} at_ms
 * @property {string} edge
 * @property {string} client
 * @property {string} method
 * @property {string} url
 * @property {number} status
 * @property {string} outcome
 * @property {string | null} cause
 * @property {number} bytes
 * @property {number} micros
 * @typedef {{ lines: Line[], next: string, lost: number, unreachable: import("./traffic-common.js").EdgeError[] }} Tail
 */

const INTERVAL_MS = 1000;
const MAX_ROWS = 100;
const COLUMNS = ["Time", "Edge", "Client", "Method", "URL", "Status", "Outcome", "Size", "Latency"];
const HITS = ["hit", "hit-stale", "collapsed"];
const OUTCOMES = [...HITS, "uri-miss", "vary-miss", "stale", "partial", "miss", "request", "method", "bypass",
  "denied", "limited", "redirected", "responded", "preflight", "function", "purged", "refused"];

/**
 * @param {Line} line
 * @param {ShowRequests} showRequests
 */
function createRow(line, showRequests) {
  const { client, status, outcome, cause } = line;
  return h("tr", {},
    h("td", { class: "quiet" }, clock(line.at_ms)), h("td", {}, line.edge),
    h("td", {}, h("div", { class: "clipped" }, createLinkButton(client, () => showRequests({ client })))),
    h("td", {}, line.method), h("td", {}, h("div", { class: "clipped" }, createUrlMenu(line.url, showRequests))),
    h("td", { class: status >= 500 && "fail" }, String(status)),
    h("td", {}, h("span", { class: cause === "failed" ? "fail" : cause ? "miss" : HITS.includes(outcome) && "hit" }, outcome), cause && [" ", h("small", {}, CAUSES[cause] ?? cause)]),
    h("td", {}, size(line.bytes)), h("td", {}, ms(line.micros / 1000)));
}

/** @returns {HTMLFormElement} */
function createFilters() {
  /** @type {(name: string, options: string[][]) => HTMLElement} */
  const createSelect = (name, options) => h("select", { name }, [["", "Any"], ...options].map(([value, text]) => h("option", { value }, text)));
  /** @type {(name: string, placeholder: string, more?: object) => HTMLElement} */
  const createInput = (name, placeholder, more) => h("input", { name, placeholder, autocomplete: "off", autocapitalize: "none", spellcheck: "false", ...more });
  return h("form", { class: "filters", "aria-label": "Filters", submit: (/** @type {Event} */ event) => event.preventDefault() },
    h("label", {}, "Path prefix", createInput("path", "/blog/", { pattern: "/.*", title: "A path begins with /" })),
    h("label", {}, "Status", createInput("status", "404 or 5xx", { pattern: "[1-5](\\d\\d|xx)", title: "A status such as 404, or a class such as 5xx" })),
    h("label", {}, "Client", createInput("client", "192.0.2.7")),
    h("label", {}, "Outcome", createSelect("outcome", OUTCOMES.map((name) => [name, name]))),
    h("label", {}, "Cause", createSelect("cause", Object.entries(CAUSES))));
}

class TailView {
  #signal;
  #polling = new AbortController();
  /** @type {string | null} The site, `""` for all, or null while there is nothing to poll for. */
  #site = null;
  #isPaused = false;
  /** @type {Record<string, string>} */
  #filters = {};
  #form = createFilters();
  #body = h("tbody");
  #status = h("p", { class: "quiet" });
  #problem = h("p", { class: "fail", role: "status" });
  #command = h("code");
  #pause = h("button", { type: "button", class: "pause", click: () => this.#setPaused(!this.#isPaused) }, "Pause");

  /** @param {AbortSignal} signal */
  constructor(signal) {
    this.#signal = signal;
    const clear = h("button", { type: "button", click: () => this.#setFilters({}) }, "Clear filters");
    this.#form.append(h("div", { class: "line" }, clear, this.#pause));
    this.#form.addEventListener("change", () => this.#applyFilters());
    // Rows must stay in place while one of them is in use.
    for (const event of ["pointerdown", "focusin"]) this.#body.addEventListener(event, () => this.#setPaused(true));
    this.element = h("section", { class: "tail" }, h("h2", {}, "Live requests"), this.#form, this.#status, this.#problem,
      h("div", { class: "lines", tabindex: 0, role: "group", "aria-label": "Live requests, newest first" },
        h("table", {}, h("thead", {}, h("tr", {}, COLUMNS.map((name) => h("th", { scope: "col" }, name)))), this.#body)),
      h("p", { class: "terminal" }, this.#command));
  }

  /** @param {string | null} site */
  setSite(site) {
    if (site === this.#site) return;
    this.#site = site;
    this.#body.replaceChildren();
    this.#restart();
  }

  /** @type {ShowRequests} */
  showRequests = (filters) => {
    this.#setFilters(filters);
    this.#pause.focus({ preventScroll: true });
    this.element.scrollIntoView();
  };

  /** @param {Record<string, string>} filters */
  #setFilters(filters) {
    for (const field of this.#form.querySelectorAll("input")) field.value = filters[field.name] ?? "";
    for (const field of this.#form.querySelectorAll("select")) field.value = filters[field.name] ?? "";
    this.#applyFilters();
  }

  #applyFilters() {
    const invalid = this.#form.querySelector("input:invalid");
    if (invalid) {
      this.#setPaused(true);
      return setText(this.#problem, `✕ ${invalid.getAttribute("title")}`);
    }
    this.#filters = Object.fromEntries([...new FormData(this.#form)].map(([name, value]) => [name, String(value).trim()]));
    this.#isPaused = false;
    this.#body.replaceChildren();
    this.#restart();
  }

  /** @param {boolean} isPaused */
  #setPaused(isPaused) {
    if (isPaused === this.#isPaused) return;
    if (!isPaused && this.#form.querySelector("input:invalid")) return void this.#form.reportValidity();
    this.#isPaused = isPaused;
    this.#restart();
  }

  #restart() {
    this.#polling.abort();
    this.#polling = new AbortController();
    const site = this.#site, options = Object.entries(this.#filters).filter(([, value]) => value);
    setText(this.#command, `meridian traffic tail${site ? ` ${quoted(site)}` : ""}${options.map(([name, value]) => ` --${name} ${quoted(value)}`).join("")}`);
    setText(this.#pause, this.#isPaused ? "Resume" : "Pause");
    this.#pause.classList.toggle("next", this.#isPaused);
    setText(this.#status, this.#isPaused ? "Paused. New requests are not recorded." : "Connecting…");
    if (this.#isPaused || site === null) return;
    const signal = AbortSignal.any([this.#signal, this.#polling.signal]);
    let from = "", seen = 0, lost = 0;
    startPolling(signal, INTERVAL_MS, async () => {
      /** @type {Tail} */
      const tail = await get(`/v1/traffic/tail?${buildQuery({ site, ...this.#filters, from })}`, signal);
      signal.throwIfAborted();
      from = tail.next;
      seen += tail.lines.length + tail.lost;
      lost += tail.lost;
      this.#body.prepend(...tail.lines.slice(-MAX_ROWS).reverse().map((line) => createRow(line, this.showRequests)));
      while (this.#body.children.length > MAX_ROWS) this.#body.lastChild.remove();
      setText(this.#problem, describeUnreachable(tail.unreachable));
      setText(this.#status, seen === 0 ? `Waiting for ${options.length ? "requests that match the filters" : "requests"}…`
        : `${many(seen, "request")}${seen > MAX_ROWS ? `; the newest ${MAX_ROWS} are shown` : ""}${lost ? `. ${count(lost)} were skipped: use a filter to see all that match` : ""}.`);
    }, (error) => setText(this.#problem, `✕ ${error.message}`));
  }
}

/** @param {AbortSignal} signal */
export const createTail = (signal) => new TailView(signal);
