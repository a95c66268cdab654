// `addEventListener("fetch", ...)`, the older form of a function.

import { dispatch, Event } from "./events.js";
import { fetch } from "./fetch.js";
import { checkInternal, INTERNAL, tagClasses } from "./webidl.js";

/** @typedef {{ waitUntil(promise: unknown): void, passThroughOnException(): void }} Context */

/** @type {(event: FetchEvent) => { response: unknown } | undefined} */
let findResult;

export class FetchEvent extends Event {
  #request; #context;
  /** @type {{ response: unknown } | undefined} */
  #result;
  static { findResult = (event) => event.#result; }

  /** @param {symbol} token @param {unknown} request @param {Context} context */
  constructor(token, request, context) {
    checkInternal(token);
    super("fetch");
    this.#request = request;
    this.#context = context;
  }
  get request() { return this.#request; }
  /** @param {unknown} response */
  respondWith(response) {
    if (this.#result || !this.currentTarget) {
      throw new DOMException("call respondWith() once, before the listener returns or awaits", "InvalidStateError");
    }
    this.#result = { response };
    this.stopImmediatePropagation();
  }
  /** @param {unknown} promise */
  waitUntil(promise) { this.#context.waitUntil(promise); }
  passThroughOnException() { this.#context.passThroughOnException(); }
}
tagClasses(FetchEvent);

/**
 * A handler that calls the listeners. If none responds, the request goes on unchanged, but only once all have succeeded: one that
 * fails may be an access check.
 * @param {unknown} request @param {object} _env @param {Context} context
 */
export function dispatchFetch(request, _env, context) {
  const event = new FetchEvent(INTERNAL, request, context);
  /** @type {unknown[]} */
  const returned = [];
  dispatch(globalThis, event, true, (call) => { returned.push(call()); });
  const result = findResult(event);
  if (result) return result.response;
  return returned.some((value) => value instanceof Promise) ? Promise.all(returned).then(() => fetch(request)) : fetch(request);
}
