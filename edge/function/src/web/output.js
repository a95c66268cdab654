// Sends the body of a request or response to the edge. A stream that ends early is sent in one piece, so that it has a length, and
// an early error is still an error of the function.

import host from "./host.js";
import { isEdgeBody, readContent } from "./body.js";
import { shown } from "./console.js";
import { findHeader, replaceLines } from "./headers.js";
import { ReadableStream } from "./streams.js";
import { base64, bytesOf, isBytes, joined } from "./text.js";
import { wait, waits, withdraw } from "./wait.js";
import { ignore } from "./webidl.js";

/** @import { Content } from "./body.js" */
/** @typedef {{ headers: string, body: null | number | string | { base64: string } | { stream: number } }} Prepared */

/** How long the head of a response waits for the first chunk, in milliseconds. */
const FIRST_CHUNK_WAIT = 1000;
const MAX_BODY = Number(host.maxBody), MAX_CHUNK = Number(host.maxChunk);

/** @type {Map<string, (start: Uint8Array) => boolean>} */
const SIGNATURES = new Map([
  ["gzip", (start) => start[0] === 0x1f && (start[1] ?? 0x8b) === 0x8b],
  ["deflate", (start) => start[0] === 0x78 && [0x01, 0x5e, 0x9c, 0xda, undefined].includes(start[1])],
  ["zstd", (start) => start[0] === 0x28 && start[1] === 0xb5],
]);

/**
 * Scripts read bodies decoded and often copy their headers, so `Content-Encoding` stays only if the body is really encoded.
 * @param {string} headers @param {Uint8Array} [start]
 */
export function correctEncoding(headers, start) {
  const coding = findHeader(headers, "content-encoding");
  if (coding === null || (start && SIGNATURES.get(coding.toLowerCase())?.(start))) return headers;
  return replaceLines(headers, "\ncontent-encoding:");
}

/**
 * @param {number} ticket @param {string} headers @param {Content} content @param {boolean} isResponse
 * @returns {Prepared | Promise<Prepared>}
 */
export function prepareMessage(ticket, headers, content, isResponse) {
  if (content === null) return { headers, body: null };
  if (typeof content === "string") return { headers: correctEncoding(headers), body: content.toWellFormed() };
  if (isEdgeBody(content)) {
    if (content.ticket === ticket) return { headers, body: content.number };
    // Fetched while another request was running, so the edge has it there.
    return readContent(content, false).then((bytes) => prepareMessage(ticket, headers, bytes, isResponse));
  }
  if (content instanceof ReadableStream) return new Output(ticket, content).start(headers, isResponse);
  return { headers: correctEncoding(headers, content), body: { base64: base64(content) } };
}

class Output {
  #ticket; #reader;
  /** Chunks that were read while the last write was on its way. @type {Uint8Array[]} */
  #parts = [];
  #size = 0; #maxSize = MAX_CHUNK;
  #isReading = false; #isDone = false; #isCancelled = false;
  /** @type {{ error: unknown } | undefined} */
  #failure;
  /** @type {(value?: unknown) => void} */
  #wake = ignore;

  /** @param {number} ticket @param {ReadableStream} stream */
  constructor(ticket, stream) {
    this.#ticket = ticket;
    this.#reader = stream.getReader();
  }

  /** @param {string} headers @param {boolean} isResponse @returns {Promise<Prepared>} */
  async start(headers, isResponse) {
    if (isResponse) {
      const isEvents = findHeader(headers, "content-type")?.toLowerCase().startsWith("text/event-stream");
      if (findHeader(headers, "content-encoding") !== null) await this.#fill(1);
      else if (!isEvents) await this.#fill(1, FIRST_CHUNK_WAIT);
      await this.#fill(MAX_CHUNK, 0);
    } else {
      await this.#fill(this.#maxSize = MAX_BODY + 1); // many origins refuse a request without a length
    }
    if (this.#failure) throw this.#failure.error;
    if (this.#isDone && this.#size <= MAX_BODY) return prepareMessage(this.#ticket, headers, joined(this.#parts), isResponse);
    const stream = host.openStream(this.#ticket), prepared = { headers: correctEncoding(headers, this.#parts[0]), body: { stream } };
    waits.set(stream, { resolve: () => this.#cancel(), reject: () => this.#cancel() });
    this.#maxSize = MAX_CHUNK;
    this.#write(stream).catch(() => this.#cancel()).finally(() => withdraw(this.#ticket, stream));
    return prepared;
  }

  /** Waits for `size` bytes, the end of the stream, or the timeout. @param {number} size @param {number} [timeout] */
  async #fill(size, timeout) {
    let isLate = false;
    const end = () => { isLate = true; this.#wake(); };
    const timer = timeout === undefined ? 0 : host.sleep(this.#ticket, timeout, false);
    if (timer) waits.set(timer, { resolve: end, reject: end });
    this.#read();
    while (this.#size < size && !this.#isDone && !isLate) await new Promise((resolve) => { this.#wake = resolve; });
    withdraw(this.#ticket, timer);
  }

  async #read() {
    if (this.#isReading) return;
    this.#isReading = true;
    try {
      while (!this.#isDone && this.#size < this.#maxSize) {
        const { value, done } = await this.#reader.read();
        if (done) this.#isDone = true;
        else if (!isBytes(value)) throw new TypeError("the stream of a body has bytes: encode text first, with TextEncoder");
        else if (value.byteLength > 0) this.#parts.push(new Uint8Array(bytesOf(value))); // the script may reuse its buffer
        this.#size += value?.byteLength ?? 0;
        this.#wake();
      }
    } catch (error) {
      this.#failure = { error };
      this.#isDone = true;
      this.#reader.cancel(error).catch(ignore);
      this.#wake();
    }
    this.#isReading = false;
  }

  /** @param {number} stream */
  async #write(stream) {
    for (let isLast = false; !isLast;) {
      await this.#fill(1);
      if (this.#isCancelled) return;
      if (this.#failure && this.#size === 0) return host.log(3, `a streamed body failed: ${shown(this.#failure.error)}`);
      const all = joined(this.#parts), rest = all.subarray(MAX_CHUNK);
      this.#parts = rest.length > 0 ? [rest] : [];
      this.#size = rest.length;
      isLast = this.#isDone && !this.#failure && rest.length === 0;
      this.#read();
      await wait(this.#ticket, host.writeChunk(this.#ticket, stream, base64(all.subarray(0, MAX_CHUNK)), isLast));
    }
  }

  #cancel() {
    this.#isCancelled = true;
    this.#reader.cancel(new DOMException("the receiver has closed the stream", "AbortError")).catch((error) => {
      host.log(3, `a streamed body failed: ${shown(error)}`);
    });
  }
}
