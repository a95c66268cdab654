// The Cache API. The responses are in the store of the edge.

import host from "./host.js";
import { readContent, receiveBody, takeBody } from "./body.js";
import { replaceLines } from "./headers.js";
import { getRequestState, getResponseState, reportUnsupported, Request, Response, toHeaderText } from "./message.js";
import { correctEncoding } from "./output.js";
import { base64 } from "./text.js";
import { wait } from "./wait.js";
import { checkInternal, INTERNAL, tagClasses } from "./webidl.js";

/** Undefined for a method that is never cached. @param {unknown} request @param {CacheQueryOptions} [options] */
function toKey(request, options) {
  if (options?.ignoreSearch) reportUnsupported("the cache option ignoreSearch");
  if (options?.ignoreVary) reportUnsupported("the cache option ignoreVary");
  const { method, url, headers, ticket } = getRequestState(request instanceof Request ? request : new Request(request));
  if (method !== "GET" && !options?.ignoreMethod) return undefined;
  return { ticket: ticket ?? host.ticket(), url: url.split("#")[0], headers: toHeaderText(headers) };
}

export class Cache {
  #name;
  /** @param {symbol} token @param {string} [name] */
  constructor(token, name) { checkInternal(token); this.#name = name; }

  /** @param {{ ticket: number }} key @param {boolean} isDelete @param {object} [response] */
  #send(key, isDelete, response) { return wait(key.ticket, host.useCache(key.ticket, { ...key, name: this.#name, isDelete, response })); }

  /** @param {unknown} request @param {CacheQueryOptions} [options] */
  async match(request, options) {
    const key = toKey(request, options);
    if (!key) return undefined;
    const [status, headers, body] = await this.#send(key, false);
    return status === undefined ? undefined : new Response(INTERNAL, { status, headers, url: key.url }, receiveBody(key.ticket, body));
  }

  /** @param {unknown} request @param {unknown} response */
  async put(request, response) {
    const key = toKey(request);
    if (!(response instanceof Response)) throw new TypeError("cache.put() needs a Response");
    if (!key) throw new TypeError("cache.put() needs a GET request");
    const { status, headers, isEncoded } = getResponseState(response), text = replaceLines(toHeaderText(headers), "\ncontent-length:");
    const bytes = await readContent(takeBody(response), false).catch((error) => {
      if (!`${error?.message}`.includes("(functions.body)")) throw error;
    });
    // A cache may decline: the request must not fail because of that.
    if (!bytes || bytes.length > host.maxBody) return void host.log(2, `cache.put(): ${key.url} is larger than functions.body, and not cached`);
    await this.#send(key, false, { status, headers: isEncoded ? text : correctEncoding(text, bytes), body: { base64: base64(bytes) } });
  }

  /** @param {unknown} request @param {CacheQueryOptions} [options] */
  async delete(request, options) {
    const key = toKey(request, options);
    return key !== undefined && (await this.#send(key, true))[0] !== undefined;
  }
}
tagClasses(Cache);

export const caches = { default: new Cache(INTERNAL), open: async (/** @type {unknown} */ name) => new Cache(INTERNAL, `${name}`) };
