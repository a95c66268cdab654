// `Request` and `Response`. Those from the edge create their `Headers`, signal and `cf` on first use.

import host from "./host.js";
import { AbortController } from "./events.js";
import { Body, cloneBody, extractBody, receiveBody, takeBody } from "./body.js";
import { Headers, serializeHeaders, TOKEN, wrapHeaders } from "./headers.js";
import { URL } from "./url.js";
import { INTERNAL, tagClasses, toDictionary } from "./webidl.js";

/** @import { Content } from "./body.js" */
/**
 * @typedef {object} RequestState
 * @property {string} method
 * @property {string} url
 * @property {string | Headers} headers A string: those of the client, untouched.
 * @property {string} redirect
 * @property {number} [ticket] The client's request that it derives from.
 * @property {string | object} [visitor] The `cf` of that request; JSON until it is used.
 * @property {object} [cf] The option of the script.
 * @property {string} [cache]
 * @property {any} [signal]
 */
/**
 * @typedef {{ status: number, headers: string | Headers, url: string, statusText?: string, isRedirected?: boolean, isEncoded?: boolean }}
 *   ResponseState
 */

const USUAL = ["GET", "HEAD", "POST", "DELETE", "OPTIONS", "PATCH", "PUT"];
const WITHOUT_BODY = [101, 204, 205, 304];
export const REDIRECTS = [301, 302, 303, 307, 308];

/** @type {Set<string>} */
const reported = new Set();

/** Logs once for each process. @param {string} what */
export function reportUnsupported(what) {
  if (!reported.has(what)) host.log(2, `${what} is not supported, and has no effect`);
  reported.add(what);
}

/** @param {string | Headers} headers */
export const toHeaderText = (headers) => (typeof headers === "string" ? headers : serializeHeaders(headers));
/** @param {string | Headers} headers */
const copyHeaders = (headers) => (typeof headers === "string" ? headers : new Headers(headers));

/** @param {unknown} given */
function toMethod(given) {
  const method = `${given}`;
  if (USUAL.includes(method)) return method;
  if (!TOKEN.test(method)) throw new TypeError(`${JSON.stringify(method)} is not an HTTP method`);
  return USUAL.includes(method.toUpperCase()) ? method.toUpperCase() : method;
}

/** @param {RequestState} state @param {any} init */
function applyOptions(state, init) {
  const { method, headers, redirect, signal, cf, cache, integrity } = init;
  if (method != null) state.method = toMethod(method);
  if (headers != null) state.headers = new Headers(headers);
  if (signal !== undefined) state.signal = signal ?? undefined;
  if (cf != null && cf !== state.visitor) state.cf = cf;
  if (cache != null) state.cache = cache === "default" ? undefined : `${cache}`;
  if (integrity) reportUnsupported("the option integrity");
  if (redirect == null) return;
  if (!["follow", "manual", "error"].includes(redirect)) throw new TypeError('redirect must be "follow", "manual" or "error"');
  state.redirect = redirect;
}

/** @type {(request: Request) => RequestState} */
export let getRequestState;
/** @type {(response: Response) => ResponseState} */
export let getResponseState;

export class Request extends Body {
  /** @type {RequestState} */
  #state;
  static { getRequestState = (request) => request.#state; }

  /** @param {any} input @param {any} [init] @param {Content} content */
  constructor(input, init = undefined, content = null) {
    let state = init, extracted;
    if (input !== INTERNAL) {
      const own = input instanceof Request ? input : undefined, other = init instanceof Request ? init : undefined;
      const from = other ?? own, options = toDictionary(other ? undefined : init);
      state = from ? { ...from.#state, headers: copyHeaders(from.#state.headers) } : { method: "GET", headers: new Headers(), redirect: "follow" };
      state.url = own ? own.#state.url : input instanceof URL ? input.href : new URL(input).href;
      if (own) state.ticket = own.#state.ticket ?? state.ticket;
      applyOptions(state, options);
      if (options.body != null) extracted = extractBody(options.body);
      content = extracted ? extracted[0] : from && options.body === undefined ? takeBody(from) : null;
      if (content !== null && (state.method === "GET" || state.method === "HEAD")) throw new TypeError(`a ${state.method} has no body`);
    }
    super(content);
    this.#state = state;
    if (extracted?.[1] && !this.headers.has("content-type")) this.headers.set("content-type", extracted[1]);
  }
  get method() { return this.#state.method; }
  get url() { return this.#state.url; }
  get headers() {
    const state = this.#state;
    return typeof state.headers === "string" ? state.headers = wrapHeaders(state.headers, []) : state.headers;
  }
  get redirect() { return this.#state.redirect; }
  get cache() { return this.#state.cache ?? "default"; }
  get signal() { return this.#state.signal ??= new AbortController().signal; }
  get cf() {
    const state = this.#state;
    if (typeof state.visitor === "string") state.visitor = JSON.parse(state.visitor);
    return state.cf ?? state.visitor;
  }
  clone() { return new Request(INTERNAL, { ...this.#state, headers: copyHeaders(this.#state.headers) }, cloneBody(this)); }
}

export class Response extends Body {
  /** @type {ResponseState} */
  #state;
  static { getResponseState = (response) => response.#state; }

  /** @param {any} body @param {any} [init] @param {Content} content */
  constructor(body = null, init = undefined, content = null) {
    let state = init, extracted;
    if (body !== INTERNAL) {
      const { status: given, statusText, headers, encodeBody, webSocket } = toDictionary(init);
      const status = Math.trunc(Number(given ?? 200));
      if (!(status >= 200 && status <= 599)) throw new RangeError(`a response has a status from 200 to 599, not ${given}`);
      if (webSocket) reportUnsupported("the option webSocket");
      if (!WITHOUT_BODY.includes(status)) extracted = body === null ? undefined : extractBody(body);
      else if (body !== null && body !== "") throw new TypeError(`a ${status} has no body`);
      content = extracted ? extracted[0] : null;
      const isEncoded = encodeBody === "manual" || (init instanceof Response && init.#state.isEncoded);
      state = { status, headers: new Headers(headers), url: "", statusText: `${statusText ?? ""}`, isEncoded };
    }
    super(content);
    this.#state = state;
    if (extracted?.[1] && !this.headers.has("content-type")) this.headers.append("content-type", extracted[1]);
  }
  /** @param {unknown} data @param {any} [init] */
  static json(data, init = undefined) {
    const text = JSON.stringify(data);
    if (text === undefined) throw new TypeError("the value cannot be serialised as JSON");
    const headers = new Headers(init?.headers);
    if (!headers.has("content-type")) headers.append("content-type", "application/json");
    return new Response(text, { status: init?.status, statusText: init?.statusText, headers });
  }
  /** @param {any} url */
  static redirect(url, status = 302) {
    if (!REDIRECTS.includes(status)) throw new RangeError(`a redirect has the status 301, 302, 303, 307 or 308, not ${status}`);
    return new Response(null, { status, headers: { location: new URL(url).href } });
  }
  static error() { return new Response(INTERNAL, { status: 0, headers: "", url: "" }); }
  get status() { return this.#state.status; }
  get statusText() { return this.#state.statusText ?? ""; }
  get ok() { return this.#state.status >= 200 && this.#state.status <= 299; }
  get headers() {
    const state = this.#state;
    return typeof state.headers === "string" ? state.headers = wrapHeaders(state.headers) : state.headers;
  }
  get url() { return this.#state.url; }
  get redirected() { return this.#state.isRedirected === true; }
  get type() { return this.#state.status === 0 ? "error" : "default"; }
  clone() { return new Response(INTERNAL, { ...this.#state, headers: copyHeaders(this.#state.headers) }, cloneBody(this)); }
}
tagClasses(Request, Response);

/** @type {(ticket: number, method: string, url: string, headers: string, body: any, visitor?: string) => Request} */
export const receiveRequest = (ticket, method, url, headers, body, visitor = "{}") =>
  new Request(INTERNAL, { method, url, headers, redirect: "manual", ticket, visitor }, receiveBody(ticket, body));
