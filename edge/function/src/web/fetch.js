// `fetch` and `env.ASSETS`, which go through the cache of the edge.

import host from "./host.js";
import { receiveBody, takeBody } from "./body.js";
import { createResolvers } from "./continuations.js";
import { watchFetch } from "./forward.js";
import { findHeader, listAssigned, replaceLines } from "./headers.js";
import { getRequestState, REDIRECTS, Request, Response, toHeaderText } from "./message.js";
import { prepareMessage } from "./output.js";
import { URL } from "./url.js";
import { wait, waits } from "./wait.js";
import { INTERNAL } from "./webidl.js";

/** @import { RequestState } from "./message.js" */
/** @import { Prepared } from "./output.js" */

/** @param {unknown} input @param {any} [init] */
export function fetch(input, init = undefined) { return sendRequest(input, init, false); }

/** Fetches from the function's own site, whatever host the URL has. */
export const ASSETS = { fetch: (/** @type {unknown} */ input, /** @type {any} */ init) => sendRequest(input, init, true) };

/** The edge completes a path with the scheme and host of the client's request. @param {string} url @param {boolean} isAsset */
const toTarget = (url, isAsset) => (isAsset ? url.replace(/^https?:\/\/[^/]*/, "") : url);

/** @param {unknown} input @param {any} init @param {boolean} isAsset @returns {Promise<Response>} */
function sendRequest(input, init, isAsset) {
  try {
    const request = init === undefined && input instanceof Request ? input : new Request(input, init);
    const state = getRequestState(request), { url, signal } = state, ticket = state.ticket ?? host.ticket();
    signal?.throwIfAborted();
    const options = collectOptions(state, init?.skipAccessRules === true);
    const prepared = prepareMessage(ticket, toHeaderText(state.headers), takeBody(request), false);
    if (state.redirect !== "manual" || signal !== undefined || !("body" in prepared)) return followRedirects(ticket, state, prepared, isAsset, options);
    const ask = host.fetch(ticket, state.method, toTarget(url, isAsset), prepared.headers, prepared.body, options);
    const open = createResolvers(), { promise, resolve } = open;
    open.resolve = (status, headers = "", body = null) => resolve(new Response(INTERNAL, { status, headers, url }, receiveBody(ticket, body)));
    waits.set(ask, open);
    watchFetch(promise, ask);
    return promise;
  } catch (error) {
    return Promise.reject(error);
  }
}

/** @param {RequestState} state @param {boolean} skipAccessRules */
function collectOptions({ headers, cf, cache }, skipAccessRules) {
  const isUntouched = typeof headers === "string";
  if (isUntouched && cf === undefined && cache === undefined && !skipAccessRules) return undefined;
  return { assigned: isUntouched ? [] : listAssigned(headers), skipAccessRules, cache, cf: JSON.stringify(cf) };
}

/**
 * @param {number} ticket @param {RequestState} state @param {Prepared | Promise<Prepared>} prepared @param {boolean} isAsset
 * @param {object} [options]
 */
async function followRedirects(ticket, state, prepared, isAsset, options) {
  const { redirect, signal } = state;
  let { method, url } = state, { headers, body } = prepared instanceof Promise ? await prepared : prepared;
  for (let isRedirected = false; ; isRedirected = true) {
    const [status, received, content] = await wait(ticket, host.fetch(ticket, method, toTarget(url, isAsset), headers, body, options), signal);
    const location = REDIRECTS.includes(status) ? findHeader(received, "location") : null;
    if (location === null || redirect === "manual") {
      return new Response(INTERNAL, { status, headers: received, url, isRedirected }, receiveBody(ticket, content, signal));
    }
    if (redirect === "error") throw new TypeError(`${url} redirects to ${location}`);
    const from = new URL(url), to = new URL(location, url);
    if (to.host !== from.host || (to.protocol === "http:" && from.protocol === "https:")) {
      headers = replaceLines(replaceLines(headers, "\nauthorization:"), "\ncookie:");
    }
    if (status === 303 ? method !== "HEAD" : status < 303 && method === "POST") {
      [method, body, headers] = ["GET", null, replaceLines(headers, "\ncontent-")];
    }
    url = to.href;
    isAsset &&= to.host === from.host && to.protocol === from.protocol;
    // The function vouches for the URL that it names, and its key is for that one, not for one that a redirect names.
    options &&= { ...options, skipAccessRules: false, cf: state.cf && JSON.stringify({ ...state.cf, cacheKey: undefined }) };
  }
}
