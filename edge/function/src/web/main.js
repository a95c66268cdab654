// Where the requests of a function begin, and the globals for HTTP and timers.

import host from "./host.js";
import "./continuations.js";
import "./globals.js";
import "./regexp.js";
import { takeBody } from "./body.js";
import { Cache, caches } from "./cache.js";
import { shown } from "./console.js";
import { hasGlobalListener, reportRejection } from "./events.js";
import { ASSETS, fetch } from "./fetch.js";
import { dispatchFetch, FetchEvent } from "./fetch-event.js";
import { forwardResult, watchResult } from "./forward.js";
import { Headers } from "./headers.js";
import { HTMLRewriter } from "./html.js";
import { getResponseState, receiveRequest, reportUnsupported, Request, Response, toHeaderText } from "./message.js";
import { prepareMessage } from "./output.js";
import { watchEnv } from "./unsupported.js";
import { clearTimeout, setInterval, setTimeout } from "./timers.js";
import { MAX_DELAY } from "./wait.js";

export { resume } from "./continuations.js";
export { trackAdoption } from "./forward.js";
export { findHint } from "./unsupported.js";
export { settle } from "./wait.js";

/** @param {object} values */
function defineGlobals(values) {
  for (const [name, value] of Object.entries(values)) {
    Reflect.defineProperty(globalThis, name, { value, writable: true, configurable: true, enumerable: false });
  }
}

defineGlobals({ Cache, FetchEvent, Headers, HTMLRewriter, Request, Response, caches, fetch });
defineGlobals({ clearInterval: clearTimeout, clearTimeout, setInterval, setTimeout });

/** @type {{ fetch: Function }} */
let handler;
/** @type {object} */
let env;
/** The last request that has called `passThroughOnException`. */
let passingTicket = 0;
/** Promises that were rejected in this task and have no handler yet. @type {Map<Promise<unknown>, unknown>} */
const rejections = new Map();

/** Takes what the module of the site exports. @param {any} exported @param {object} values */
export function start(exported, values) {
  const hasExport = typeof exported?.fetch === "function";
  if (!hasExport && !hasGlobalListener("fetch")) {
    throw new TypeError('the module needs `export default { async fetch(request, env, ctx) { ... } }`, or `addEventListener("fetch", ...)`');
  }
  for (const name of ["scheduled", "queue", "email", "tail"]) {
    if (typeof exported?.[name] === "function" || hasGlobalListener(name)) reportUnsupported(`the handler ${name}()`);
  }
  if (hasExport && hasGlobalListener("fetch")) reportUnsupported('a "fetch" listener in addition to an exported handler');
  handler = hasExport ? exported : { fetch: dispatchFetch };
  env = watchEnv({ ASSETS, ...values });
  if (!hasExport) defineGlobals(env);
}

/** @param {Promise<unknown>} promise @param {unknown} reason @param {boolean} isHandled */
export function trackRejection(promise, reason, isHandled) {
  if (isHandled) rejections.delete(promise); else rejections.set(promise, reason);
  host.defer();
}

/** Runs after the last microtask of a task that has called `host.defer()`. */
export function runDeferred() {
  if (rejections.size === 0) return forwardResult(passingTicket !== host.ticket());
  forwardResult(false);
  const unhandled = [...rejections];
  rejections.clear();
  for (const [promise, reason] of unhandled) reportRejection(promise, reason);
}

/** Keeps the request running, also while the promise only waits for other requests. @param {Call} call @param {unknown} promise */
function waitUntil(call, promise) {
  if (call.pending++ === 0) call.timer = host.sleep(call.ticket, MAX_DELAY, false);
  const release = () => { if (--call.pending === 0) host.withdraw(call.ticket, call.timer); };
  Promise.resolve(promise).catch((error) => host.log(3, shown(error))).then(release, release);
}

/**
 * Begins a request. Its response goes to the host, now or later.
 * @param {number} ticket @param {string} method @param {string} url @param {string} headers @param {unknown} body @param {string} [cf]
 */
export function serve(ticket, method, url, headers, body, cf) {
  // Closures that refer to each other would leave a cycle for the garbage collector.
  const call = { ticket, passesThrough: false, pending: 0, timer: 0, request: [method, url, headers, body, cf] };
  const context = { waitUntil: waitUntil.bind(null, call), passThroughOnException: () => allowPassing(call), props: {} };
  try {
    const result = handler.fetch(receiveRequest(ticket, method, url, headers, body, cf), env, context);
    if (result instanceof Response) deliver(call, result);
    else watchResult(result, (response) => deliver(call, response), (error) => fail(call, error));
  } catch (error) { fail(call, error); }
}

/** @typedef {{ ticket: number, passesThrough: boolean, pending: number, timer: number, request: any[] }} Call */

/** @param {Call} call */
function allowPassing(call) {
  call.passesThrough = true;
  passingTicket = call.ticket;
}

/** @param {Call} call @param {any} error */
function fail(call, error) {
  // Without memory for an error, the engine throws null.
  if (!call.passesThrough) return host.fail(call.ticket, shown(error), error === null || error?.message === "out of memory");
  call.passesThrough = false;
  host.log(3, shown(error));
  const [method, url, headers, body, cf] = call.request;
  fetch(receiveRequest(call.ticket, method, url, headers, body, cf)).then((response) => deliver(call, response), (next) => fail(call, next));
}

/** @param {Call} call @param {unknown} response */
function deliver(call, response) {
  try {
    if (!(response instanceof Response)) throw new TypeError(`fetch() returned no Response, but: ${shown(response)}`);
    const { status, headers, isEncoded } = getResponseState(response), text = toHeaderText(headers), { ticket } = call;
    if (status === 0) throw new TypeError("fetch() returned Response.error()");
    const prepared = prepareMessage(ticket, text, takeBody(response), true);
    if ("body" in prepared) host.answer(ticket, status, isEncoded ? text : prepared.headers, prepared.body);
    else prepared.then((later) => host.answer(ticket, status, isEncoded ? text : later.headers, later.body)).catch((error) => fail(call, error));
  } catch (error) { fail(call, error); }
}
