// `TransformStream`, and the streams that encode and decode text.
//
// One deviation from the standard: without a readable strategy, writes do not wait for the first read, up to
// `MAX_EARLY_BYTES`. Deployed functions await their writes before they return the readable side.

import { completeStrategy, createReadable, toStrategy, wrapReadable } from "./streams.js";
import { bytesOf, encode, isBytes, TextDecoder } from "./text.js";
import { attempt, bindMethod, checkInternal, INTERNAL, isObject, react, tagClasses, toDictionary } from "./webidl.js";
import { Writable, WritableStream } from "./writable.js";

/** @import { Strategy } from "./streams.js" */
/** @import { Callback } from "./webidl.js" */

const MAX_EARLY_BYTES = 1 << 20;
/** What a small chunk or an object counts as. */
const MIN_CHUNK_BYTES = 32;

class Transform {
  #controller = new TransformStreamDefaultController(INTERNAL, this);
  /** @type {PromiseWithResolvers<void> | undefined} Present while writes have to wait. */
  #backpressure = Promise.withResolvers();
  /** @type {PromiseWithResolvers<void> | undefined} */
  #finished;
  /** @type {Record<string, Callback | undefined>} */
  #algorithms;
  #earlyBytesLeft;

  /** @param {any} transformer @param {Partial<Strategy>} input @param {Partial<Strategy>} output */
  constructor(transformer, input, output) {
    const [cancel, flush, start, transform] = ["cancel", "flush", "start", "transform"].map((name) => bindMethod(transformer, name));
    if (transformer.readableType !== undefined || transformer.writableType !== undefined) throw new RangeError("a transformer cannot have a type");
    this.#algorithms = { cancel, flush, transform: transform ?? ((chunk) => this.enqueue(chunk)) };
    this.#earlyBytesLeft = output.highWaterMark === undefined ? MAX_EARLY_BYTES : 0;
    const started = Promise.withResolvers();
    /** @type {Writable} */
    this.writable = new Writable({
      start: () => started.promise,
      write: (chunk) => this.#write(chunk),
      close: () => this.#endInput("flush", this.#controller, () => this.readable.source.close()),
      abort: (reason) => this.#endInput("cancel", reason, () => this.readable.source.fail(reason)),
    }, completeStrategy(input, 1));
    /** @type {import("./streams.js").Readable} */
    this.readable = createReadable({
      start: () => started.promise,
      pull: () => this.#unblock(),
      cancel: (reason) => this.#end("cancel", reason, this.writable, () => this.#failInput(reason), (error) => this.#failInput(error)),
    }, completeStrategy(output, 0));
    started.resolve(start?.(this.#controller));
  }

  /** @param {any} chunk */
  enqueue(chunk) {
    const { source, isDisturbed } = this.readable;
    source.checkOpen();
    try { source.enqueue(chunk); } catch (error) {
      this.#failInput(error);
      throw this.readable.reason;
    }
    if (!isDisturbed) this.#earlyBytesLeft -= Math.max(typeof chunk === "string" ? chunk.length : isBytes(chunk) ? chunk.byteLength : 0, MIN_CHUNK_BYTES);
    if (!source.wantsChunk) this.#backpressure ??= Promise.withResolvers();
  }
  /** @param {unknown} reason */
  fail(reason) {
    this.readable.source.fail(reason);
    this.#failInput(reason);
  }
  terminate() {
    this.readable.source.close();
    this.#failInput(new TypeError("this stream was terminated"));
  }
  #unblock() {
    this.#backpressure?.resolve();
    this.#backpressure = undefined;
  }
  /** @param {unknown} reason */
  #failInput(reason) {
    this.#algorithms = {};
    this.writable.fail(reason);
    this.#unblock();
  }
  /** @param {unknown} chunk */
  #write(chunk) {
    const transform = () => react(attempt(this.#algorithms.transform, chunk, this.#controller), undefined, (error) => {
      this.fail(error);
      throw error;
    });
    return this.#backpressure ? this.waitForReader(transform) : transform();
  }
  /** @param {Callback} [proceed] */
  waitForReader(proceed) {
    const isEarly = this.#earlyBytesLeft > 0 && !this.readable.isDisturbed && !this.readable.isPipedThrough;
    return react(isEarly || !this.#backpressure ? Promise.resolve() : this.#backpressure.promise, () => {
      if (this.writable.state === "erroring") throw this.writable.reason;
      return proceed?.();
    });
  }
  /** @param {string} name @param {unknown} argument @param {Callback} succeed */
  #endInput(name, argument, succeed) {
    return this.#end(name, argument, this.readable, succeed, (error) => this.readable.source.fail(error));
  }
  /**
   * Calls `flush` or `cancel`, whichever comes first, and passes the result on to the other side.
   * @param {string} name @param {unknown} argument @param {{ state: string, reason: unknown }} other
   * @param {Callback} succeed @param {Callback} fail
   */
  #end(name, argument, other, succeed, fail) {
    if (this.#finished) return this.#finished.promise;
    this.#finished = Promise.withResolvers();
    const { promise, resolve, reject } = this.#finished;
    react(attempt(this.#algorithms[name], argument), () => {
      if (other.state === "errored") return reject(other.reason);
      succeed();
      resolve();
    }, (error) => { fail(error); reject(error); });
    this.#algorithms = {};
    return promise;
  }
}

export class TransformStream {
  #readable; #writable;
  /** @param {unknown} transformer @param {unknown} writableStrategy @param {unknown} readableStrategy */
  constructor(transformer = toDictionary(null), writableStrategy = undefined, readableStrategy = undefined) {
    if (!isObject(transformer)) throw new TypeError("the transformer must be an object");
    const { readable, writable } = new Transform(transformer, toStrategy(writableStrategy), toStrategy(readableStrategy));
    this.#readable = wrapReadable(readable);
    this.#writable = new WritableStream(INTERNAL, writable);
  }
  get readable() { return this.#readable; }
  get writable() { return this.#writable; }
}

/** @type {(controller: TransformStreamDefaultController) => Promise<void>} Backpressure within one chunk. */
export let waitForReader;

export class TransformStreamDefaultController {
  #stream;
  static { waitForReader = (controller) => controller.#stream.waitForReader(); }
  /** @param {symbol} token @param {Transform} stream */
  constructor(token, stream) { checkInternal(token); this.#stream = stream; }
  get desiredSize() { return this.#stream.readable.source.desiredSize; }
  /** @param {unknown} chunk */
  enqueue(chunk = undefined) { this.#stream.enqueue(chunk); }
  /** @param {unknown} reason */
  error(reason = undefined) { this.#stream.fail(reason); }
  terminate() { this.#stream.terminate(); }
}

/** @param {(chunk: any) => string | Uint8Array} convert @param {() => string | Uint8Array} finish @returns {Transformer} */
function createTransformer(convert, finish) {
  /** @type {Callback} */
  const emit = (output, controller) => output.length > 0 && controller.enqueue(output);
  return { transform: (chunk, controller) => emit(convert(chunk), controller), flush: (controller) => emit(finish(), controller) };
}

export class TextEncoderStream extends TransformStream {
  constructor() {
    let surrogate = ""; // a pair may be split between chunks
    super(createTransformer((chunk) => {
      const text = `${surrogate}${chunk}`;
      surrogate = (text.charCodeAt(text.length - 1) & 0xfc00) === 0xd800 ? text.slice(-1) : "";
      return encode(surrogate ? text.slice(0, -1) : text);
    }, () => encode(surrogate)));
  }
  get encoding() { return "utf-8"; }
}

export class TextDecoderStream extends TransformStream {
  #decoder;
  /** @param {any} options */
  constructor(label = "utf-8", options = undefined) {
    const decoder = new TextDecoder(label, options);
    super(createTransformer((chunk) => decoder.decode(bytesOf(chunk), { stream: true }), () => decoder.decode()));
    this.#decoder = decoder;
  }
  get encoding() { return this.#decoder.encoding; }
  get fatal() { return this.#decoder.fatal; }
  get ignoreBOM() { return this.#decoder.ignoreBOM; }
}

tagClasses(TransformStream, TransformStreamDefaultController, TextEncoderStream, TextDecoderStream);
