// Connects readable streams to writable streams and to iterators.

import { AbortSignal, watchSignal } from "./events.js";
import { createReadable, Reader, unwrapReadable } from "./streams.js";
import { ignore, isObject, react, toDictionary } from "./webidl.js";
import { unwrapWritable, Writer } from "./writable.js";

/** @import { Readable } from "./streams.js" */
/** @import { Writable } from "./writable.js" */

class Pipe {
  done = Promise.withResolvers();
  #lastWrite = Promise.resolve();
  #isStopping = false;
  #unwatch = ignore;
  #source; #sink; #reader; #writer;

  /** @param {Readable} source @param {Writable} sink @param {unknown} options */
  constructor(source, sink, options) {
    const { preventAbort, preventCancel, preventClose, signal } = toDictionary(options);
    if (signal !== undefined && !(signal instanceof AbortSignal)) throw new TypeError("signal must be an AbortSignal");
    const isAborted = signal?.aborted;
    sink.checkUnlocked();
    this.#reader = new Reader(this.#source = source);
    this.#writer = new Writer(this.#sink = sink);
    source.isDisturbed = true;

    const onAbort = () => this.#stop({ reason: signal?.reason }, () => Promise.all([
      !preventAbort && sink.state === "writable" && sink.abort(signal?.reason),
      !preventCancel && source.state === "readable" && source.cancel(signal?.reason),
    ]));
    const onSourceError = () => this.#stop({ reason: source.reason }, !preventAbort && (() => sink.abort(source.reason)));
    const onSinkError = (/** @type {unknown} */ reason) => this.#stop({ reason }, !preventCancel && (() => source.cancel(reason)));
    const onSourceClose = () => this.#stop(undefined, !preventClose && (() => this.#closeSink()));

    if (isAborted) onAbort(); else if (signal) this.#unwatch = watchSignal(signal, onAbort);
    if (source.state === "errored") onSourceError();
    if (sink.state === "errored") onSinkError(sink.reason);
    if (source.state === "closed") onSourceClose();
    if (sink.isClosing || sink.state === "closed") onSinkError(new TypeError("the destination is closed"));
    react(this.#reader.closed.promise, onSourceClose, onSourceError);
    react(this.#writer.closed.promise, undefined, onSinkError);
    this.#pump();
  }
  #pump() {
    react(this.#writer.ready.promise, () => {
      if (!this.#isStopping) this.#source.read({ chunk: (chunk) => this.#write(chunk), close: ignore, error: ignore });
    }, ignore);
  }
  /** Waits a microtask, because `enqueue()` must not call the sink. @param {unknown} chunk */
  #write(chunk) {
    this.#lastWrite = new Promise((resolve) => react(Promise.resolve(), () => {
      if (this.#sink.writer !== this.#writer) return resolve();
      react(this.#sink.write(chunk), resolve, () => resolve());
      this.#pump();
    }));
  }
  #closeSink() {
    const sink = this.#sink;
    if (sink.isClosing || sink.state === "closed") return Promise.resolve();
    return sink.state === "errored" ? Promise.reject(sink.reason) : sink.close();
  }
  /** @param {{ reason: unknown } | undefined} failure @param {false | (() => Promise<unknown>)} action */
  #stop(failure, action) {
    if (this.#isStopping) return;
    this.#isStopping = true;
    const act = () => (action ? react(action(), () => this.#finish(failure), (reason) => this.#finish({ reason })) : this.#finish(failure));
    const drain = () => {
      const write = this.#lastWrite;
      react(write, () => { if (write === this.#lastWrite) react(write, act); else drain(); });
    };
    if (this.#sink.state === "writable" && !this.#sink.isClosing) drain(); else act();
  }
  /** @param {{ reason: unknown } | undefined} failure */
  #finish(failure) {
    this.#writer.release();
    this.#reader.release();
    this.#unwatch();
    if (failure) this.done.reject(failure.reason); else this.done.resolve(undefined);
  }
}

/** @param {Readable} source @param {unknown} destination @param {unknown} options */
export const pipeTo = (source, destination, options) => new Pipe(source, unwrapWritable(destination), options).done.promise;

/** @param {Readable} source @param {any} pair @param {unknown} options */
export function pipeThrough(source, pair, options) {
  const { readable } = pair;
  const output = unwrapReadable(readable);
  react(pipeTo(source, pair.writable, options), undefined, ignore); // the readable side has the error
  output.isPipedThrough = true;
  return readable;
}

class StreamIterator {
  /** @type {Promise<unknown> | undefined} */
  #last;
  #isDone = false;
  #reader; #preventCancel;
  /** @param {Readable} stream @param {boolean} preventCancel */
  constructor(stream, preventCancel) {
    this.#reader = new Reader(stream);
    this.#preventCancel = preventCancel;
  }
  next() {
    return this.#schedule(() => new Promise((resolve, reject) => {
      const close = () => { this.#finish(); resolve({ value: undefined, done: true }); };
      if (this.#isDone) return close();
      this.#reader.stream.read({ chunk: (value) => resolve({ value, done: false }), close, error: (error) => { this.#finish(); reject(error); } });
    }));
  }
  /** @param {unknown} value */
  return(value) {
    return this.#schedule(async () => {
      const cancelled = this.#isDone || this.#preventCancel || this.#reader.stream.cancel(value);
      this.#finish();
      await cancelled;
      return { value, done: true };
    });
  }
  /** @param {() => Promise<unknown>} step */
  #schedule(step) {
    const result = this.#last ? react(this.#last, step, step) : step();
    return this.#last = result;
  }
  #finish() {
    this.#isDone = true;
    this.#reader.release();
  }
}
Object.setPrototypeOf(StreamIterator.prototype, Object.getPrototypeOf(Object.getPrototypeOf(async function* () {}).prototype));

/** @param {Readable} stream @param {boolean} preventCancel */
export const iterate = (stream, preventCancel) => new StreamIterator(stream, preventCancel);

/** @param {any} value */
function checkObject(value) {
  if (!isObject(value)) throw new TypeError("an iterator and its results must be objects");
  return value;
}

/** @param {any} values */
export function streamIterable(values) {
  const openAsync = values[Symbol.asyncIterator];
  const iterator = checkObject(Reflect.apply(openAsync ?? values[Symbol.iterator], values, []));
  const { next } = iterator;
  return createReadable({
    async pull(controller) {
      const { done, value } = checkObject(await Reflect.apply(next, iterator, []));
      if (done) controller.close(); else controller.enqueue(openAsync ? value : await value);
    },
    async cancel(reason) {
      const finish = iterator.return ?? undefined;
      if (finish !== undefined) checkObject(await Reflect.apply(finish, iterator, [reason]));
    },
  }, { highWaterMark: 0 });
}
