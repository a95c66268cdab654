// `ReadableStream`, by https://streams.spec.whatwg.org. Byte streams, piping and writing load on first use.
//
// The classes that scripts see wrap `Readable` and its source, which have the standard's internal slots and operations.

import { bytesOf, isBytes, joined } from "./text.js";
import {
  attempt, bindMethod, checkInternal, ignore, INTERNAL, isObject, loadModule, react, StatusPromise, tagClasses, toDictionary,
  toPromise, toUnsigned,
} from "./webidl.js";

/** @import { Callback } from "./webidl.js" */
/** @typedef {{ start?: Callback, pull?: Callback, cancel?: Callback }} Algorithms */
/** @typedef {{ chunk: Callback, close: Callback, error: Callback }} ReadRequest */
/** @typedef {{ highWaterMark: number, size?: Callback }} Strategy */

/** @param {unknown} strategy @returns {Partial<Strategy>} */
export function toStrategy(strategy) {
  const { highWaterMark, size } = toDictionary(strategy);
  if (size !== undefined && typeof size !== "function") throw new TypeError("size must be a function");
  return { highWaterMark: highWaterMark === undefined ? undefined : +highWaterMark, size };
}

/** @param {Partial<Strategy>} strategy @param {number} fallback @returns {Strategy} */
export function completeStrategy(strategy, fallback) {
  const { highWaterMark = fallback, size } = strategy;
  if (!(highWaterMark >= 0)) throw new RangeError("highWaterMark must be 0 or more");
  return { highWaterMark, size: size && ((chunk) => +size(chunk)) };
}

export class Queue {
  /** @type {{ value: any, size: number }[]} */
  items = [];
  size = 0;
  /** @param {unknown} value @param {number} size */
  push(value, size) {
    if (!(size >= 0 && size < Infinity)) throw new RangeError("the size of a chunk must be finite, and 0 or more");
    this.items.push({ value, size });
    this.size += size;
  }
  shift() {
    const { value, size } = this.items[0];
    this.items.shift();
    this.size = Math.max(this.size - size, 0);
    return value;
  }
}

export class Readable {
  /** @type {"readable" | "closed" | "errored"} */
  state = "readable";
  /** @type {unknown} */
  reason;
  /** @type {Reader | undefined} */
  reader;
  /** @type {any} A `DefaultSource` or a `ByteSource`. */
  #source;
  /** @type {ReadRequest[]} */
  requests = [];
  isDisturbed = false;
  isPipedThrough = false;

  get source() { return this.#source; }
  set source(source) { this.#source = source; }
  checkUnlocked() {
    if (this.reader) throw new TypeError("this stream has a reader");
  }
  /** @param {ReadRequest} request */
  read(request) {
    this.isDisturbed = true;
    if (this.state === "closed") request.close();
    else if (this.state === "errored") request.error(this.reason);
    else this.source.read(request);
  }
  /** @param {unknown} reason */
  cancel(reason) {
    this.isDisturbed = true;
    if (this.state === "closed") return Promise.resolve();
    if (this.state === "errored") return Promise.reject(this.reason);
    this.close();
    for (const request of this.requests.splice(0)) request.close();
    return react(this.source.cancel(reason), ignore);
  }
  close() {
    this.state = "closed";
    this.reader?.closed.resolve();
    if (!this.reader?.isByob) for (const request of this.requests.splice(0)) request.close();
  }
  /** @param {unknown} reason */
  fail(reason) {
    this.state = "errored";
    this.reason = reason;
    this.reader?.closed.reject(reason);
    for (const request of this.requests.splice(0)) request.error(reason);
  }
}

/** The lock on a stream. */
export class Reader {
  closed = new StatusPromise();
  #stream;
  /** @param {Readable} stream */
  constructor(stream, isByob = false) {
    stream.checkUnlocked();
    this.#stream = stream;
    this.isByob = isByob;
    stream.reader = this;
    if (stream.state === "closed") this.closed.resolve();
    if (stream.state === "errored") this.closed.reject(stream.reason);
  }
  get stream() {
    if (this.#stream.reader !== this) throw new TypeError("this reader was released");
    return this.#stream;
  }
  release() {
    const stream = this.#stream;
    if (stream.reader !== this) return;
    const error = new TypeError("this reader was released");
    this.closed.reject(error);
    stream.source.release();
    stream.reader = undefined;
    for (const request of stream.requests.splice(0)) request.error(error);
  }
}

/** What the controllers of default streams and byte streams share. */
export class Source {
  queue = new Queue();
  isBytes = false;
  isClosing = false;
  #isStarted = false; #isPulling = false; #pullsAgain = false;
  /** @type {object | undefined} */
  #controller;

  /** @param {Readable} stream @param {Algorithms} algorithms @param {Strategy} strategy */
  constructor(stream, algorithms, strategy) {
    this.stream = stream;
    this.algorithms = algorithms;
    this.strategy = strategy;
    stream.source = this;
  }
  /** @param {object} controller */
  start(controller) {
    this.#controller = controller;
    const started = toPromise(this.algorithms.start?.(controller));
    react(started, () => { this.#isStarted = true; this.pull(); }, (error) => this.fail(error));
  }
  get isOpen() { return !this.isClosing && this.stream.state === "readable"; }
  get desiredSize() {
    if (this.stream.state === "readable") return this.strategy.highWaterMark - this.queue.size;
    return this.stream.state === "closed" ? 0 : null;
  }
  get wantsChunk() {
    return this.#isStarted && this.isOpen && (this.stream.requests.length > 0 || this.strategy.highWaterMark > this.queue.size);
  }
  checkOpen() {
    if (!this.isOpen) throw new TypeError("this stream is closed");
  }
  pull() {
    if (!this.algorithms.pull || !this.wantsChunk) return;
    this.#pullsAgain = this.#isPulling;
    if (this.#isPulling) return;
    this.#isPulling = true;
    const pulled = () => { this.#isPulling = false; if (this.#pullsAgain) this.pull(); };
    react(attempt(this.algorithms.pull, this.#controller), pulled, (error) => this.fail(error));
  }
  close() {
    if (!this.isOpen) return;
    this.isClosing = true;
    this.pullOrFinish();
  }
  pullOrFinish() {
    if (!this.isClosing || this.queue.items.length > 0) return this.pull();
    this.algorithms = {};
    this.stream.close();
  }
  clear() {
    this.queue = new Queue();
    this.algorithms = {};
  }
  /** @param {unknown} reason */
  fail(reason) {
    if (this.stream.state !== "readable") return;
    this.clear();
    this.stream.fail(reason);
  }
  /** @param {unknown} reason */
  cancel(reason) {
    const { cancel } = this.algorithms;
    this.clear();
    return attempt(cancel, reason);
  }
  release() {}
}

class DefaultSource extends Source {
  start() { super.start(new ReadableStreamDefaultController(INTERNAL, this)); }
  /** @param {unknown} chunk */
  enqueue(chunk) {
    if (!this.isOpen) return;
    const request = this.stream.requests.shift();
    try {
      if (request) request.chunk(chunk); else this.queue.push(chunk, this.strategy.size?.(chunk) ?? 1);
    } catch (error) {
      this.fail(error);
      throw error;
    }
    this.pull();
  }
  /** @param {ReadRequest} request */
  read(request) {
    if (this.queue.items.length === 0) {
      this.stream.requests.push(request);
      return this.pull();
    }
    const chunk = this.queue.shift();
    this.pullOrFinish();
    request.chunk(chunk);
  }
}

/** @param {Algorithms} algorithms @param {Strategy} strategy */
export function createReadable(algorithms, strategy) {
  const stream = new Readable();
  new DefaultSource(stream, algorithms, strategy).start();
  return stream;
}

/** @param {(request: ReadRequest) => void} read @returns {Promise<{ value: any, done: boolean }>} */
export const promiseRead = (read) => new Promise((resolve, error) => {
  read({ chunk: (value) => resolve({ value, done: false }), close: (value) => resolve({ value, done: true }), error });
});

/** @type {(stream: any) => Readable} */
export let unwrapReadable;
/** @param {Readable} stream */
export const wrapReadable = (stream) => new ReadableStream(INTERNAL, stream);

/** Whether a stream was read or cancelled, or is locked. @param {ReadableStream} stream */
export function isDisturbed(stream) {
  const inner = unwrapReadable(stream);
  return inner.isDisturbed || inner.reader !== undefined;
}

export class ReadableStream {
  /** @type {Readable} */
  #stream;
  static {
    unwrapReadable = (stream) => {
      if (!isObject(stream) || !(#stream in stream)) throw new TypeError("this is not a ReadableStream");
      return stream.#stream;
    };
  }

  /** @param {any} source @param {any} options */
  constructor(source = toDictionary(null), options = undefined) {
    this.#stream = source === INTERNAL ? options : new Readable();
    if (source === INTERNAL) return;
    if (!isObject(source)) throw new TypeError("the source must be an object");
    const strategy = toStrategy(options);
    let chunkSize = source.autoAllocateChunkSize;
    if (chunkSize !== undefined) chunkSize = toUnsigned(chunkSize, "autoAllocateChunkSize");
    const algorithms = { cancel: bindMethod(source, "cancel"), pull: bindMethod(source, "pull"), start: bindMethod(source, "start") };
    const { type } = source;
    if (type === undefined) new DefaultSource(this.#stream, algorithms, completeStrategy(strategy, 1)).start();
    else if (`${type}` !== "bytes") throw new TypeError('type must be "bytes" or undefined');
    else new (loadModule("byte-streams.js").ByteSource)(this.#stream, algorithms, completeStrategy(strategy, 0), chunkSize).start();
  }
  /** @param {unknown} values */
  static from(values) { return wrapReadable(loadModule("piping.js").streamIterable(values)); }

  get locked() { return this.#stream.reader !== undefined; }
  /** @param {unknown} reason */
  cancel(reason = undefined) {
    return attempt(() => { this.#stream.checkUnlocked(); return this.#stream.cancel(reason); });
  }
  /** @param {unknown} options @returns {ReadableStreamDefaultReader} Or a BYOB reader. */
  getReader(options = undefined) {
    const { mode } = toDictionary(options);
    if (mode === undefined) return new ReadableStreamDefaultReader(this);
    if (`${mode}` !== "byob") throw new TypeError('mode must be "byob" or undefined');
    return new (loadModule("byte-streams.js").ReadableStreamBYOBReader)(this);
  }
  /** @param {unknown} pair @param {unknown} options */
  pipeThrough(pair, options = undefined) { return loadModule("piping.js").pipeThrough(this.#stream, pair, options); }
  /** @param {unknown} destination @param {unknown} options */
  pipeTo(destination, options = undefined) { return attempt(() => loadModule("piping.js").pipeTo(this.#stream, destination, options)); }
  /** @returns {ReadableStream[]} */
  tee() { return loadModule("tee.js").tee(this.#stream).map(wrapReadable); }
  /** @param {unknown} options */
  values(options = undefined) { return loadModule("piping.js").iterate(this.#stream, Boolean(toDictionary(options).preventCancel)); }
}
Object.defineProperty(ReadableStream.prototype, Symbol.asyncIterator, { value: ReadableStream.prototype.values, writable: true, configurable: true });

export class ReadableStreamDefaultReader {
  #reader;
  /** @param {unknown} stream */
  constructor(stream) { this.#reader = new Reader(unwrapReadable(stream)); }
  get closed() { return this.#reader.closed.promise; }
  read() { return promiseRead((request) => this.#reader.stream.read(request)); }
  /** @param {unknown} reason */
  cancel(reason = undefined) { return attempt(() => this.#reader.stream.cancel(reason)); }
  releaseLock() { this.#reader.release(); }
}

export class ReadableStreamDefaultController {
  #source;
  /** @param {symbol} token @param {DefaultSource} source */
  constructor(token, source) { checkInternal(token); this.#source = source; }
  get desiredSize() { return this.#source.desiredSize; }
  close() { this.#source.checkOpen(); this.#source.close(); }
  /** @param {unknown} chunk */
  enqueue(chunk = undefined) { this.#source.checkOpen(); this.#source.enqueue(chunk); }
  /** @param {unknown} reason */
  error(reason = undefined) { this.#source.fail(reason); }
}

tagClasses(ReadableStream, ReadableStreamDefaultReader, ReadableStreamDefaultController);

/** All bytes of a stream. @param {ReadableStream} stream */
export async function collected(stream) {
  const reader = new ReadableStreamDefaultReader(stream);
  const parts = [];
  for (;;) {
    const { value, done } = await reader.read();
    if (done) return joined(parts);
    if (!isBytes(value)) throw new TypeError("the stream of a body has bytes: encode text first, with TextEncoder");
    parts.push(bytesOf(value));
  }
}
