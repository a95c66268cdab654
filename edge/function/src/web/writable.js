// `WritableStream` and the queuing strategies. `Writable` has the internal slots of both the stream and its controller.

import { AbortController } from "./events.js";
import { completeStrategy, Queue, toStrategy } from "./streams.js";
import { attempt, bindMethod, checkInternal, INTERNAL, isObject, react, StatusPromise, tagClasses, toDictionary, toPromise } from "./webidl.js";

/** @import { Callback } from "./webidl.js" */
/** @typedef {{ start?: Callback, write?: Callback, close?: Callback, abort?: Callback }} Sink */
/** @typedef {PromiseWithResolvers<void>} Pending */

export class Writable {
  /** @type {"writable" | "erroring" | "errored" | "closed"} */
  state = "writable";
  /** @type {unknown} */
  reason;
  /** @type {Writer | undefined} */
  writer;
  hasBackpressure = false;
  aborter = new AbortController();
  #controller = new WritableStreamDefaultController(INTERNAL, this);
  #queue = new Queue();
  /** @type {Pending[]} */
  #writes = [];
  /** @type {Pending | undefined} */
  #close;
  /** @type {Pending & { reason: unknown, wasErroring: boolean } | undefined} */
  #abort;
  /** Whether the sink is in `start`, `write` or `close`. */
  #isBusy = true;
  #sink; #strategy;

  /** @param {Sink} sink @param {import("./streams.js").Strategy} strategy */
  constructor(sink, strategy) {
    this.#sink = sink;
    this.#strategy = strategy;
    this.#updateBackpressure();
    react(toPromise(sink.start?.(this.#controller)), () => { this.#isBusy = false; this.#advance(); }, (error) => this.#handleRejection(error));
  }
  get isClosing() { return this.#close !== undefined; }
  get hasEnded() { return this.state === "closed" || this.state === "errored"; }
  get desiredSize() {
    if (this.state === "writable") return this.#strategy.highWaterMark - this.#queue.size;
    return this.state === "closed" ? 0 : null;
  }
  checkUnlocked() {
    if (this.writer) throw new TypeError("this stream has a writer");
  }

  /** @param {unknown} chunk */
  write(chunk) {
    const { writer } = this;
    let size = 1;
    try { size = this.#strategy.size?.(chunk) ?? 1; } catch (error) { this.fail(error); }
    if (writer !== this.writer) return Promise.reject(new TypeError("this writer was released"));
    if (this.isClosing || this.state === "closed") return Promise.reject(this.state === "errored" ? this.reason : new TypeError("this stream is closed"));
    if (this.state !== "writable") return Promise.reject(this.reason);
    /** @type {Pending} */
    const write = Promise.withResolvers();
    this.#writes.push(write);
    try { this.#queue.push(chunk, size); } catch (error) { this.fail(error); }
    this.#updateBackpressure();
    this.#advance();
    return write.promise;
  }
  close() {
    if (this.hasEnded || this.isClosing) return Promise.reject(new TypeError("this stream is closed"));
    this.#close = Promise.withResolvers();
    const { promise } = this.#close;
    if (this.state === "writable") this.writer?.ready.resolve();
    this.#advance();
    return promise;
  }
  /** @param {unknown} reason */
  abort(reason) {
    if (!this.hasEnded) this.aborter.abort(reason);
    if (this.hasEnded) return Promise.resolve();
    this.#abort ??= { ...Promise.withResolvers(), reason, wasErroring: this.state === "erroring" };
    const { promise } = this.#abort;
    this.fail(reason);
    return promise;
  }
  /** @param {unknown} reason */
  fail(reason) {
    if (this.state !== "writable") return;
    this.state = "erroring";
    this.reason = reason;
    this.writer?.ready.reject(reason);
    this.#advance();
  }

  #updateBackpressure() {
    const isFull = this.#strategy.highWaterMark - this.#queue.size <= 0;
    if (this.state !== "writable" || this.isClosing || isFull === this.hasBackpressure) return;
    this.hasBackpressure = isFull;
    if (!isFull) this.writer?.ready.resolve(); else if (this.writer) this.writer.ready = new StatusPromise();
  }
  #advance() {
    if (this.#isBusy || this.hasEnded) return;
    if (this.state === "erroring") this.#finishErroring();
    else if (this.#queue.items.length > 0) this.#writeToSink();
    else if (this.#close) this.#closeSink();
  }
  #takeSink() {
    const sink = this.#sink;
    this.#sink = {};
    this.#strategy.size = undefined;
    return sink;
  }
  #writeToSink() {
    this.#isBusy = true;
    const write = this.#writes.shift();
    react(attempt(this.#sink.write, this.#queue.items[0].value, this.#controller), () => {
      write?.resolve();
      this.#isBusy = false;
      this.#queue.shift();
      this.#updateBackpressure();
      this.#advance();
    }, (error) => { write?.reject(error); this.#handleRejection(error); });
  }
  #closeSink() {
    this.#isBusy = true;
    react(attempt(this.#takeSink().close), () => {
      this.#close?.resolve();
      this.#abort?.resolve();
      this.#close = this.#abort = this.reason = undefined;
      this.state = "closed";
      this.writer?.closed.resolve();
    }, (error) => {
      this.#close?.reject(error);
      this.#abort?.reject(error);
      this.#close = this.#abort = undefined;
      this.#handleRejection(error);
    });
  }
  /** @param {unknown} error */
  #handleRejection(error) {
    this.#isBusy = false;
    if (this.state === "writable") this.fail(error); else this.#finishErroring();
  }
  #finishErroring() {
    this.state = "errored";
    this.#queue = new Queue();
    for (const write of this.#writes.splice(0)) write.reject(this.reason);
    const [abort, sink] = [this.#abort, this.#takeSink()];
    const finish = () => {
      this.#close?.reject(this.reason);
      this.#close = undefined;
      this.writer?.closed.reject(this.reason);
    };
    if (!abort || abort.wasErroring) {
      abort?.reject(this.reason);
      return finish();
    }
    react(attempt(sink.abort, abort.reason), () => { abort.resolve(); finish(); }, (error) => { abort.reject(error); finish(); });
  }
}

/** The lock on a stream. */
export class Writer {
  ready = new StatusPromise();
  closed = new StatusPromise();
  #stream;
  /** @param {Writable} stream */
  constructor(stream) {
    stream.checkUnlocked();
    this.#stream = stream;
    stream.writer = this;
    const { state, reason } = stream;
    if (state === "erroring" || state === "errored") this.ready.reject(reason);
    else if (state === "closed" || stream.isClosing || !stream.hasBackpressure) this.ready.resolve();
    if (state === "errored") this.closed.reject(reason);
    if (state === "closed") this.closed.resolve();
  }
  get stream() {
    if (this.#stream.writer !== this) throw new TypeError("this writer was released");
    return this.#stream;
  }
  release() {
    if (this.#stream.writer !== this) return;
    const error = new TypeError("this writer was released");
    this.ready.reject(error);
    this.closed.reject(error);
    this.#stream.writer = undefined;
  }
}

/** @type {(stream: any) => Writable} */
export let unwrapWritable;

export class WritableStream {
  /** @type {Writable} */
  #stream;
  static {
    unwrapWritable = (stream) => {
      if (!isObject(stream) || !(#stream in stream)) throw new TypeError("this is not a WritableStream");
      return stream.#stream;
    };
  }

  /** @param {any} sink @param {any} options */
  constructor(sink = toDictionary(null), options = undefined) {
    if (sink === INTERNAL) { this.#stream = options; return; }
    if (!isObject(sink)) throw new TypeError("the sink must be an object");
    const strategy = toStrategy(options);
    const [abort, close, start, write] = ["abort", "close", "start", "write"].map((name) => bindMethod(sink, name));
    if (sink.type !== undefined) throw new RangeError("a sink cannot have a type");
    this.#stream = new Writable({ abort, close, start, write }, completeStrategy(strategy, 1));
  }
  get locked() { return this.#stream.writer !== undefined; }
  /** @param {unknown} reason */
  abort(reason = undefined) { return attempt(() => { this.#stream.checkUnlocked(); return this.#stream.abort(reason); }); }
  close() { return attempt(() => { this.#stream.checkUnlocked(); return this.#stream.close(); }); }
  getWriter() { return new WritableStreamDefaultWriter(this); }
}

export class WritableStreamDefaultWriter {
  #writer;
  /** @param {unknown} stream */
  constructor(stream) { this.#writer = new Writer(unwrapWritable(stream)); }
  get closed() { return this.#writer.closed.promise; }
  get ready() { return this.#writer.ready.promise; }
  get desiredSize() { return this.#writer.stream.desiredSize; }
  /** @param {unknown} reason */
  abort(reason = undefined) { return attempt(() => this.#writer.stream.abort(reason)); }
  close() { return attempt(() => this.#writer.stream.close()); }
  /** @param {unknown} chunk */
  write(chunk = undefined) { return attempt(() => this.#writer.stream.write(chunk)); }
  releaseLock() { this.#writer.release(); }
}

export class WritableStreamDefaultController {
  #stream;
  /** @param {symbol} token @param {Writable} stream */
  constructor(token, stream) { checkInternal(token); this.#stream = stream; }
  get signal() { return this.#stream.aborter.signal; }
  /** @param {unknown} reason */
  error(reason = undefined) { this.#stream.fail(reason); }
}

/** @param {unknown} options */
function requireHighWaterMark(options) {
  const { highWaterMark } = toDictionary(options);
  if (highWaterMark === undefined) throw new TypeError("highWaterMark is required");
  return +highWaterMark;
}

const BY_BYTES = { size: (/** @type {ArrayBufferView} */ chunk) => chunk.byteLength };
const BY_COUNT = { size: () => 1 };

export class ByteLengthQueuingStrategy {
  #highWaterMark;
  /** @param {unknown} options */
  constructor(options) { this.#highWaterMark = requireHighWaterMark(options); }
  get highWaterMark() { return this.#highWaterMark; }
  get size() { return BY_BYTES.size; }
}

export class CountQueuingStrategy {
  #highWaterMark;
  /** @param {unknown} options */
  constructor(options) { this.#highWaterMark = requireHighWaterMark(options); }
  get highWaterMark() { return this.#highWaterMark; }
  get size() { return BY_COUNT.size; }
}

tagClasses(WritableStream, WritableStreamDefaultWriter, WritableStreamDefaultController, ByteLengthQueuingStrategy, CountQueuingStrategy);
