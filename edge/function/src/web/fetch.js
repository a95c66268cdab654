// `fetch`, which goes through the cache of the edge, and `caches`.

import host from "./host.js";
import { portable, taken } from "./body.js";
import { assignedIn, listed } from "./headers.js";
import { fetched, Request, Response, ticketOf } from "./message.js";
import { URL } from "./url.js";
import { wait } from "./wait.js";

const REDIRECTS = [301, 302, 303, 307, 308];

export async function fetch(input, init) {
  const request = input instanceof Request && init === undefined ? input : new Request(input, init);
  const signal = init?.signal;
  signal?.throwIfAborted();
  let [method, url, fields, body] = [request.method, request.url, [...listed(request.headers)], portable(taken(request))];
  const assigned = assignedIn(request.headers);
  if (body instanceof Promise) body = await body;
  for (let isRedirected = false; ; isRedirected = true) {
    // The function vouches for the URL that it names, not for one that a redirect names.
    const options = { assigned, skipAccessRules: init?.skipAccessRules === true && !isRedirected };
    const ask = host.fetch(ticketOf(request) ?? host.ticket(), method, url, fields, body, options);
    const [status, list, content] = await wait(ask, signal);
    const response = fetched(url, isRedirected, status, list, content);
    const next = REDIRECTS.includes(status) ? response.headers.get("location") : null;
    if (next === null || request.redirect === "manual") return response;
    if (request.redirect === "error") throw new TypeError(`${url} redirects to ${next}`);
    url = new URL(next, url).href;
    if (status === 303 ? method !== "HEAD" : status < 303 && method === "POST") {
      [method, body] = ["GET", null];
      fields = fields.filter((_, at) => !fields[at - (at % 2)].startsWith("content-"));
    }
  }
}

// What `fetch` gets is stored by the edge already. A cache may forget at any time: this one does so at once.
class Cache {
  async match() { return undefined; }
  async put(_key, response) { if (!(response instanceof Response)) throw new TypeError("a cache keeps responses"); }
  async delete() { return false; }
}

export const caches = { default: new Cache(), open: async () => new Cache() };
