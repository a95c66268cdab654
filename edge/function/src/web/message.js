// `Request` and `Response`.

import { AbortSignal } from "./events.js";
import { Body, copied, kept, taken } from "./body.js";
import { Headers, ofClient, withList } from "./headers.js";
import { URL } from "./url.js";

const USUAL = ["DELETE", "GET", "HEAD", "OPTIONS", "PATCH", "POST", "PUT"];
const WITHOUT_BODY = [101, 204, 205, 304];
const REDIRECTS = [301, 302, 303, 307, 308];

/// A request of a client, the number of the client's request that one belongs to, and a response that was fetched.
export let arrived, ticketOf, fetched;

const NOT_CHECKED = Symbol("not checked");

function methodOf(method) {
  method = String(method);
  if (!/^[!#$%&'*+\-.^_`|~0-9A-Za-z]+$/.test(method)) throw new TypeError(`${JSON.stringify(method)} is not an HTTP method`);
  return USUAL.includes(method.toUpperCase()) ? method.toUpperCase() : method;
}

export class Request extends Body {
  #method; #url; #headers; #redirect; #signal; #cf; #ticket;
  static {
    arrived = (ticket, method, url, list, body, cf) => {
      const request = new Request(NOT_CHECKED, { body });
      [request.#method, request.#url, request.#headers] = [method, url, ofClient(list)];
      [request.#redirect, request.#cf, request.#ticket] = ["manual", cf, ticket];
      return request;
    };
    ticketOf = (request) => request.#ticket;
  }

  constructor(input, init = {}) {
    if (input === NOT_CHECKED) { super(init.body); return; }
    init ??= {};
    const from = input instanceof Request ? input : undefined;
    const url = from ? from.#url : new URL(input).href;
    const method = methodOf(init.method ?? from?.method ?? "GET");
    const isOwn = init.body !== undefined && init.body !== null;
    const [body, type] = isOwn ? kept(init.body) : [from && init.body === undefined ? taken(from) : null, null];
    if (body !== null && (method === "GET" || method === "HEAD")) throw new TypeError(`a ${method} has no body`);
    super(body);
    [this.#method, this.#url] = [method, url];
    this.#headers = new Headers(init.headers ?? from?.headers);
    if (type && !this.#headers.has("content-type")) this.#headers.set("content-type", type);
    this.#redirect = init.redirect ?? from?.redirect ?? "follow";
    this.#signal = init.signal ?? from?.signal;
    this.#cf = init.cf ?? from?.cf;
    this.#ticket = from?.#ticket ?? (init instanceof Request ? init.#ticket : undefined);
  }
  get method() { return this.#method; }
  get url() { return this.#url; }
  get headers() { return this.#headers; }
  get redirect() { return this.#redirect; }
  get signal() { return this.#signal ??= new AbortSignal(); }
  get cf() { return this.#cf; }
  clone() {
    const request = arrived(this.#ticket, this.#method, this.#url, [], copied(this), this.#cf);
    [request.#headers, request.#redirect, request.#signal] = [new Headers(this.#headers), this.#redirect, this.#signal];
    return request;
  }
}

export class Response extends Body {
  #status; #statusText; #headers; #url = ""; #isRedirected = false; #type = "default";
  static {
    fetched = (url, isRedirected, status, list, body) => {
      const response = new Response(NOT_CHECKED, { body });
      [response.#status, response.#statusText, response.#headers] = [status, "", withList(list)];
      [response.#url, response.#isRedirected] = [url, isRedirected];
      return response;
    };
  }

  constructor(body = null, init = {}) {
    if (body === NOT_CHECKED) { super(init.body); return; }
    init ??= {};
    const status = Math.trunc(Number(init.status ?? 200));
    if (!(status >= 200 && status <= 599)) throw new RangeError(`a response has a status from 200 to 599, not ${init.status}`);
    const [own, type] = kept(body);
    if (own !== null && own !== "" && WITHOUT_BODY.includes(status)) throw new TypeError(`a ${status} has no body`);
    super(WITHOUT_BODY.includes(status) ? null : own);
    this.#status = status;
    this.#statusText = String(init.statusText ?? "");
    this.#headers = new Headers(init.headers);
    if (type && !this.#headers.has("content-type")) this.#headers.set("content-type", type);
  }
  static json(data, init = {}) {
    const text = JSON.stringify(data);
    if (text === undefined) throw new TypeError("the value cannot be serialised as JSON");
    const headers = new Headers(init?.headers);
    if (!headers.has("content-type")) headers.set("content-type", "application/json");
    return new Response(text, { ...init, status: init?.status, statusText: init?.statusText, headers });
  }
  static redirect(url, status = 302) {
    if (!REDIRECTS.includes(status)) throw new RangeError(`a redirect has the status 301, 302, 303, 307 or 308, not ${status}`);
    return new Response(null, { status, headers: { location: new URL(url).href } });
  }
  static error() {
    const response = new Response();
    [response.#status, response.#type] = [0, "error"];
    return response;
  }
  get status() { return this.#status; }
  get statusText() { return this.#statusText; }
  get ok() { return this.#status >= 200 && this.#status <= 299; }
  get headers() { return this.#headers; }
  get url() { return this.#url; }
  get redirected() { return this.#isRedirected; }
  get type() { return this.#type; }
  clone() {
    const response = fetched(this.#url, this.#isRedirected, this.#status, [], copied(this));
    [response.#headers, response.#statusText] = [new Headers(this.#headers), this.#statusText];
    return response;
  }
}
