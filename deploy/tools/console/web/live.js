// What the cluster says, in one stream for the whole page, and what is asked of the console.
//
// The stream ends while the page is hidden: browsers open only six connections to a host. It also tells the answers
// that a page watches, so that no table asks for itself.

const HISTORY = 300; // seconds that are kept
const SILENCE = 6000; // milliseconds without a word, after which the stream is lost: it speaks each second
const PATIENCE = 20000; // milliseconds until an answer
const [FIRST, LAST] = [1000, 10000]; // milliseconds until the next attempt
const KEY = "meridian-key";

/// Sends `state`, `cluster`, `second`, `change`, `waits` and `load`; other modules add `problems` and `recovery`.
export const live = Object.assign(new EventTarget(), {
  state: "loading", // then `live`, `lost`, or `locked` without the key
  heard: 0, // when it last spoke
  cluster: null,
  seconds: [],
});

/// Calls `act` with what each of these events says, until `signal` ends it.
export function on(names, signal, act) {
  for (const name of names.split(" ")) live.addEventListener(name, (event) => act(event.detail), { signal });
}
const say = (name, detail) => live.dispatchEvent(new CustomEvent(name, { detail }));
const turn = (state) => { if (live.state !== state) { live.state = state; say("state"); } };

let key = null;
try { key = sessionStorage.getItem(KEY); } catch { /* a browser that keeps nothing: until the page is left */ }
function know(found) {
  key = found;
  try { if (key) sessionStorage.setItem(KEY, key); else sessionStorage.removeItem(KEY); } catch { /* as above */ }
}

// A new tab gets the key from an open one, so that it is never stored beyond the browser's session.
const tabs = new BroadcastChannel(KEY);
tabs.addEventListener("message", ({ data }) => {
  if (data === null && key && live.state === "live") tabs.postMessage(key);
  if (data === null || key) return;
  know(data);
  again();
});

/// `meridian up` prints a link with the key behind `#`: it is kept for this tab, and leaves the address.
export function takeKey() {
  const [, found] = /^#([\w-]{16,})$/.exec(location.hash) ?? [];
  if (!found) return;
  know(found);
  history.replaceState(null, "", location.pathname);
  again();
}
const headers = (more) => (key ? { Authorization: `Bearer ${key}`, ...more } : { ...more });

/// Why nothing can be changed now; empty if it can.
export const barred = () => (live.state === "lost" ? "The console does not answer"
  : live.state !== "live" ? "Open the link that `meridian up` printed to change things" : "");

/// What the console or a node refused, in its words.
export class Refused extends Error {
  constructor(status, { code = "", detail = "" }) {
    super(detail || `the response status was ${status}`);
    Object.assign(this, { status, code });
  }
}

/// Sends a request to the console, and gives the JSON of its answer. The user must confirm one that would take a site offline.
export async function send(method, path, body, { signal, patience = PATIENCE, ...more } = {}) {
  const late = AbortSignal.timeout(patience);
  let answer;
  try {
    answer = await fetch(path, {
      method, cache: "no-store", signal: signal ? AbortSignal.any([signal, late]) : late,
      headers: headers({ ...(body !== undefined && { "Content-Type": "application/json" }), ...more }),
      body: body === undefined ? undefined : JSON.stringify(body),
    });
  } catch (error) {
    if (signal?.aborted) throw error;
    throw new Error(late.aborted ? `no answer after ${patience / 1000} s` : "the console does not answer");
  }
  const text = await answer.text();
  let told = null;
  try { told = text ? JSON.parse(text) : null; } catch { told = answer.ok ? text : { detail: text.slice(0, 300) }; }
  if (told?.code === "unconfirmed") {
    if (!confirm(`Take the site offline?\n\nAt the moment ${told.detail}.`)) throw new Error(`not confirmed: ${told.detail}`);
    return send(method, path, body, { signal, patience, ...more, "Meridian-Force": "true" });
  }
  if (!answer.ok) throw new Refused(answer.status, told ?? {});
  return told;
}
export const get = (path, signal) => send("GET", path, undefined, { signal });

/// Where the console hands a request on to a node. `control` is the replica that leads.
export const at = (name, path) => `/v1/nodes/${encodeURIComponent(name)}/${path}`;

const watched = new Set();
let repeated = ""; // what the stream repeats now
const wanted = () => [...new Set([...watched].map(({ path }) => path))].map((path) => `watch=${encodeURIComponent(path)}`).join("&");
// A page that is drawn watches several paths at once: one new stream is enough for them.
const renew = () => setTimeout(() => { if (wanted() !== repeated) again(); });

/// Shows the answer for a path now, and again whenever it changes: the stream tells it. Gives a way to end that.
export function watch(signal, path, show, failed = () => {}) {
  const one = { path, show, failed }, end = () => { if (watched.delete(one)) renew(); };
  if (signal.aborted) return end;
  watched.add(one);
  signal.addEventListener("abort", end);
  renew();
  return end;
}
function answered({ of, status, answer }) {
  for (const { path, show, failed } of [...watched]) {
    if (path === of) { if (status < 400) show(answer); else failed(new Refused(status, answer ?? {})); }
  }
}

// The stream.

let stream = new AbortController(), last = null, anew = false, wake = () => {};

/// Ends the stream, or the wait for it, so that the next one begins at once.
function again() { anew = true; stream.abort(); wake(); }
const seen = () => new Promise((go) => (document.hidden ? document.addEventListener("visibilitychange", go, { once: true }) : go()));
const rest = (time) => new Promise((go) => { const timer = setTimeout(go, time); wake = () => { clearTimeout(timer); go(); }; });

function hear({ id, event, data }) {
  if (id) last = id;
  live.heard = Date.now();
  const told = JSON.parse(data);
  if (event === "cluster") {
    live.cluster = told;
    if (told.seconds) live.seconds = told.seconds.slice(-HISTORY);
  }
  if (event === "answer") return answered(told);
  if (event === "second") live.seconds = [...live.seconds, told].slice(-HISTORY);
  if (live.cluster) turn("live");
  say(event, told);
}

async function read(body) {
  let begun = "", found = {};
  const reader = body.pipeThrough(new TextDecoderStream()).getReader();
  for (;;) {
    const { value, done } = await reader.read();
    if (done) return;
    const lines = (begun + value).split("\n");
    begun = lines.pop();
    for (const line of lines) {
      const [, field, text] = /^(\w*): ?(.*?)\r?$/.exec(line) ?? [];
      if (field) found[field] = text;
      else if (/^\r?$/.test(line)) {
        if (found.data) hear(found);
        found = {};
      } else live.heard = Date.now(); // a comment: it is still there
    }
  }
}

/// Follows the cluster for as long as the page is there.
export async function follow() {
  for (let wait = FIRST; ;) {
    await seen();
    anew = false;
    stream = new AbortController();
    repeated = wanted();
    const { signal } = stream, begun = Date.now();
    const watch = setInterval(() => { if (Date.now() - Math.max(begun, live.heard) > SILENCE) stream.abort(); }, 1000);
    let locked = false;
    try {
      const answer = await fetch(`/v1/live?${repeated}`, { headers: headers(last && { "Last-Event-ID": last }), signal, cache: "no-store" });
      locked = answer.status === 401;
      if (locked && key) { know(null); anew = true; } // the key of an earlier start
      if (answer.ok) { wait = FIRST; await read(answer.body); }
    } catch { /* it ended: so does everything that broke */ }
    clearInterval(watch);
    stream.abort();
    if (document.hidden || anew) continue;
    if (locked) tabs.postMessage(null);
    turn(locked ? "locked" : "lost");
    await rest(wait);
    wait = Math.min(wait * 2, LAST);
  }
}
document.addEventListener("visibilitychange", () => (document.hidden ? stream.abort() : wake()));
addEventListener("online", () => wake());
