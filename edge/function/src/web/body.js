// Bodies of requests and responses. One that the edge has stays there unless a script reads it, and no stream is set up before that.

import host from "./host.js";
import { Blob, FormData, contentOf, read as readForm, written } from "./blob.js";
import { collected, isDisturbed, Readable, ReadableStream, Reader, unwrapReadable, wrapReadable } from "./streams.js";
import { bytesOf, decode, encode, isBytes } from "./text.js";
import { URLSearchParams } from "./url.js";
import { wait, withdraw } from "./wait.js";
import { loadModule } from "./webidl.js";

/** @typedef {{ ticket: number, number: number, signal?: AbortSignal }} EdgeBody */
/** @typedef {string | Uint8Array | EdgeBody} Origin */
/** @typedef {null | Origin | ReadableStream} Content */

const TEXT = "text/plain;charset=UTF-8";
let lastReader = 0;

/** @param {any} content @returns {content is EdgeBody} */
export const isEdgeBody = (content) => content?.ticket !== undefined;

/** A body as the edge sends it. @param {number} ticket @param {null | number | Uint8Array} body @param {AbortSignal} [signal] */
export const receiveBody = (ticket, body, signal) => (typeof body === "number" ? { ticket, number: body, signal } : body);

/** What `body` is kept as, and its content type. @param {any} body @returns {any[]} */
export function extractBody(body) {
  if (typeof body === "string") return [body, TEXT];
  if (body instanceof ReadableStream) {
    if (isDisturbed(body)) throw new TypeError("this stream was read before, or has a reader");
    return [body, null];
  }
  if (isBytes(body)) return [new Uint8Array(bytesOf(body)), null];
  if (body instanceof URLSearchParams) return [String(body), "application/x-www-form-urlencoded;charset=UTF-8"];
  if (body instanceof Blob) return [contentOf(body), body.type || null];
  if (body instanceof FormData) return written(body);
  return [String(body), TEXT];
}

/** All of a body, as text or as bytes that the caller owns. @param {Content} content @param {boolean} isText */
export async function readContent(content, isText) {
  if (isEdgeBody(content)) return (await wait(content.ticket, host.readBody(content.ticket, content.number, isText), content.signal))[0];
  const data = content instanceof ReadableStream ? await collected(content) : content ?? "";
  if (typeof data === "string") return isText ? data.toWellFormed() : encode(data);
  return isText ? decode(data) : new Uint8Array(data);
}

/** @param {Origin} origin */
function createAlgorithms(origin) {
  const reader = ++lastReader;
  let ask = 0;
  /** @param {ReadableByteStreamController} controller */
  async function pull(controller) {
    const [bytes, isLast] = isEdgeBody(origin)
      ? await wait(origin.ticket, ask = host.readChunk(origin.ticket, origin.number, reader), origin.signal)
      : [await readContent(origin, false), true];
    if (bytes.length > 0) controller.enqueue(bytes);
    if (!isLast) return;
    controller.close();
    controller.byobRequest?.respond(0);
  }
  function cancel() {
    if (!isEdgeBody(origin)) return;
    withdraw(origin.ticket, ask);
    host.closeReader(origin.ticket, reader);
  }
  return { pull, cancel };
}

/** The stream of a body. Most are only passed on, so its source is set up on first use. */
class BodyReadable extends Readable {
  /** @param {Origin} origin */
  constructor(origin) { super(); this.origin = origin; }
  get source() {
    if (!super.source) new (loadModule("byte-streams.js").ByteSource)(this, createAlgorithms(this.origin), { highWaterMark: 0 }).start();
    return super.source;
  }
  set source(source) { super.source = source; }
}

/** Locks the streams whose origin was taken. */
const TAKEN = new Reader(new Readable());

/** @param {Origin | ReadableStream} origin */
export const toStream = (origin) => (origin instanceof ReadableStream ? origin : wrapReadable(new BodyReadable(origin)));

/** @param {ReadableStream} stream @returns {Origin | undefined} */
const findOrigin = (stream) => Reflect.get(unwrapReadable(stream), "origin");

/** @param {ReadableStream} stream */
function takeOrigin(stream) {
  const inner = unwrapReadable(stream);
  if (!(inner instanceof BodyReadable)) return undefined;
  inner.isDisturbed = true;
  inner.reader = TAKEN;
  return inner.origin;
}

/** Takes the body of a message, which is used then. @type {(message: Body) => Content} */
export let takeBody;
/** @type {(message: Body) => Content} */
export let cloneBody;

export class Body {
  /** Undefined once it is used, unless it is a stream. @type {Content | undefined} */
  #content;
  static {
    /** @param {Content | undefined} content */
    const checkUnused = (content) => {
      if (content !== undefined && !(content instanceof ReadableStream && isDisturbed(content))) return content;
      throw new TypeError("this body was read or sent before: use clone() to do so twice");
    };
    takeBody = (message) => {
      let content = message.#content;
      if (content === null) return null;
      if (typeof content === "string" || isEdgeBody(content)) { message.#content = undefined; return content; }
      content = checkUnused(content);
      message.#content = undefined;
      if (!(content instanceof ReadableStream)) return content;
      return takeOrigin(content) ?? content;
    };
    cloneBody = (message) => {
      const content = checkUnused(message.#content);
      const copy = content instanceof ReadableStream ? findOrigin(content) ?? content : content;
      if (isEdgeBody(copy)) host.shareBody(copy.ticket, copy.number);
      if (!(copy instanceof ReadableStream)) return copy;
      const branches = copy.tee();
      message.#content = branches[0];
      return branches[1];
    };
  }

  /** @param {Content} content */
  constructor(content) { this.#content = content; }
  get body() {
    if (this.#content === undefined) takeOrigin(this.#content = toStream(""));
    return this.#content === null ? null : this.#content = toStream(this.#content);
  }
  get bodyUsed() {
    return this.#content instanceof ReadableStream ? unwrapReadable(this.#content).isDisturbed : this.#content === undefined;
  }
  async text() { return readContent(takeBody(this), true); }
  async json() { return JSON.parse(await readContent(takeBody(this), true)); }
  async bytes() { return readContent(takeBody(this), false); }
  async arrayBuffer() { return (await readContent(takeBody(this), false)).buffer; }
  /** @this {any} */
  async blob() { return new Blob([await readContent(takeBody(this), false)], { type: this.headers.get("content-type") ?? "" }); }
  /** @this {any} */
  async formData() { return readForm(await readContent(takeBody(this), false), this.headers.get("content-type") ?? ""); }
}
