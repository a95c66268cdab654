// Streams of the web platform, for scripts that make or change bodies piece by piece.
//
// A body that a script never reads stays at the edge: its stream remembers where it comes from (`origin`) until
// a script looks into it. Writers never wait for readers: the memory of the function is the limit.

import { bytesOf, encode, isBytes, joined, TextDecoder } from "./text.js";

/// A stream of `origin`, which `read` turns into bytes; the untouched origin of a stream, which then counts as read.
export let streamOf, seized, isDisturbed;

export class ReadableStream {
  #source; #highWaterMark;
  #chunks = []; #reads = [];
  #state = "readable"; #reason; #isEnding = false;
  #isStarted = false; #isPulling = false;
  #reader = null; #isDisturbed = false; #origin;
  #closed = Promise.withResolvers();

  static {
    streamOf = (origin, read) => {
      const pull = async (controller) => {
        const bytes = await read(origin);
        if (bytes.length > 0) controller.enqueue(bytes);
        controller.close();
      };
      const stream = new ReadableStream({ pull }, { highWaterMark: 0 });
      stream.#origin = origin;
      return stream;
    };
    seized = (stream) => {
      if (stream.#isDisturbed || stream.#reader || stream.#origin === undefined) return undefined;
      stream.#isDisturbed = true;
      stream.#reader = {};
      return stream.#origin;
    };
    isDisturbed = (stream) => stream.#isDisturbed || stream.#reader !== null;
  }

  constructor(source = {}, { highWaterMark = 1 } = {}) {
    if (source.type === "bytes") highWaterMark = 0;
    [this.#source, this.#highWaterMark] = [source, highWaterMark];
    this.#closed.promise.catch(() => {});
    const started = source.start?.(this.#controller);
    Promise.resolve(started).then(() => { this.#isStarted = true; this.#pull(); }, (error) => this.#fail(error));
  }
  static from(values) {
    const all = values[Symbol.asyncIterator]?.() ?? values[Symbol.iterator]();
    const pull = async (controller) => {
      const { done, value } = await all.next();
      if (done) controller.close(); else controller.enqueue(await value);
    };
    return new ReadableStream({ pull, cancel: (reason) => all.return?.(reason) }, { highWaterMark: 0 });
  }

  #controller = {
    enqueue: (chunk) => {
      if (this.#state !== "readable" || this.#isEnding) throw new TypeError("this stream is closed");
      const read = this.#reads.shift();
      if (read) read.resolve({ done: false, value: chunk }); else this.#chunks.push(chunk);
      this.#pull();
    },
    close: () => {
      if (this.#state !== "readable" || this.#isEnding) throw new TypeError("this stream is closed");
      this.#isEnding = true;
      this.#end();
    },
    error: (reason) => this.#fail(reason),
    stream: this,
    get desiredSize() { return this.stream.#highWaterMark - this.stream.#chunks.length; },
    byobRequest: null,
  };
  #pull() {
    const isWanted = this.#reads.length > 0 || this.#chunks.length < this.#highWaterMark;
    if (!this.#isStarted || this.#isPulling || this.#isEnding || this.#state !== "readable" || !isWanted) return;
    if (!this.#source.pull) return;
    this.#isPulling = true;
    const before = this.#chunks.length;
    const again = () => { this.#isPulling = false; if (this.#reads.length > 0 || this.#chunks.length > before) this.#pull(); };
    try {
      Promise.resolve(this.#source.pull(this.#controller)).then(again, (error) => this.#fail(error));
    } catch (error) { this.#fail(error); }
  }
  #end() {
    if (this.#chunks.length > 0 || this.#state !== "readable") return;
    this.#state = "closed";
    for (const read of this.#reads.splice(0)) read.resolve({ done: true, value: undefined });
    this.#closed.resolve();
  }
  #fail(reason) {
    if (this.#state !== "readable") return;
    [this.#state, this.#reason, this.#chunks] = ["errored", reason, []];
    for (const read of this.#reads.splice(0)) read.reject(reason);
    this.#closed.reject(reason);
  }
  #read() {
    this.#isDisturbed = true;
    if (this.#state === "errored") return Promise.reject(this.#reason);
    if (this.#chunks.length > 0) {
      const value = this.#chunks.shift();
      if (this.#isEnding) this.#end(); else this.#pull();
      return Promise.resolve({ done: false, value });
    }
    if (this.#state === "closed") return Promise.resolve({ done: true, value: undefined });
    const read = Promise.withResolvers();
    this.#reads.push(read);
    this.#pull();
    return read.promise;
  }
  async #cancel(reason) {
    this.#isDisturbed = true;
    if (this.#state === "errored") throw this.#reason;
    if (this.#state === "closed") return;
    [this.#chunks, this.#isEnding] = [[], true];
    this.#end();
    await this.#source.cancel?.(reason);
  }

  get locked() { return this.#reader !== null; }
  getReader({ mode } = {}) {
    if (mode !== undefined) throw new TypeError("BYOB readers are not supported");
    if (this.locked) throw new TypeError("this stream has a reader");
    const own = () => { if (this.#reader !== reader) throw new TypeError("this reader was released"); };
    const reader = {
      read: async () => { own(); return this.#read(); },
      cancel: async (reason) => { own(); return this.#cancel(reason); },
      releaseLock: () => { if (this.#reader === reader) this.#reader = null; },
      closed: this.#closed.promise,
    };
    this.#reader = reader;
    return reader;
  }
  async cancel(reason) {
    if (this.locked) throw new TypeError("this stream has a reader");
    return this.#cancel(reason);
  }
  async *values({ preventCancel = false } = {}) {
    const reader = this.getReader();
    let isDone = false;
    try {
      for (;;) {
        const { done, value } = await reader.read();
        if (done) { isDone = true; return; }
        yield value;
      }
    } finally {
      if (!isDone && !preventCancel) await reader.cancel();
      reader.releaseLock();
    }
  }
  [Symbol.asyncIterator](options) { return this.values(options); }

  tee() {
    const reader = this.getReader();
    const branches = [];
    let reading;
    const pull = () => reading ??= reader.read().then(({ done, value }) => {
      reading = undefined;
      for (const branch of branches) {
        if (done) branch.close(); else branch.enqueue(isBytes(value) ? bytesOf(value).slice() : value);
      }
    }, (error) => branches.forEach((branch) => branch.error(error)));
    const branch = () => new ReadableStream({ start: (controller) => { branches.push(controller); }, pull }, { highWaterMark: 0 });
    return [branch(), branch()];
  }
  async pipeTo(into, { preventClose = false, preventAbort = false, preventCancel = false, signal } = {}) {
    const [reader, writer] = [this.getReader(), into.getWriter()];
    try {
      for (;;) {
        signal?.throwIfAborted();
        const { done, value } = await reader.read();
        if (done) break;
        await writer.write(value);
      }
      if (!preventClose) await writer.close();
    } catch (error) {
      if (!preventAbort) await writer.abort(error).catch(() => {});
      if (!preventCancel) await reader.cancel(error).catch(() => {});
      throw error;
    } finally {
      reader.releaseLock();
      writer.releaseLock();
    }
  }
  pipeThrough({ writable, readable }, options) {
    this.pipeTo(writable, options).catch(() => {}); // the readable side has the error
    return readable;
  }
}

export class WritableStream {
  #sink; #last; #state = "writable"; #reason; #writer = null;
  #closed = Promise.withResolvers();
  #controller = { error: (reason) => this.#fail(reason), signal: undefined };

  constructor(sink = {}) {
    this.#sink = sink;
    this.#closed.promise.catch(() => {});
    this.#last = Promise.resolve(sink.start?.(this.#controller));
    this.#last.catch((error) => this.#fail(error));
  }
  #fail(reason) {
    if (this.#state === "errored" || this.#state === "closed") return;
    [this.#state, this.#reason] = ["errored", reason];
    this.#closed.reject(reason);
  }
  // One after the other, in the order of the calls.
  #then(work) {
    const done = this.#last.then(() => {
      if (this.#state === "errored") throw this.#reason;
      return work();
    });
    this.#last = done.then(() => {}, (error) => this.#fail(error));
    return done;
  }
  async #write(chunk) {
    if (this.#state !== "writable") throw this.#reason ?? new TypeError("this stream is closed");
    return this.#then(() => this.#sink.write?.(chunk, this.#controller));
  }
  async #close() {
    if (this.#state !== "writable") throw this.#reason ?? new TypeError("this stream is closed");
    this.#state = "closing";
    await this.#then(() => this.#sink.close?.());
    this.#state = "closed";
    this.#closed.resolve();
  }
  async #abort(reason) {
    if (this.#state === "closed" || this.#state === "errored") return;
    this.#fail(reason);
    await this.#sink.abort?.(reason);
  }

  get locked() { return this.#writer !== null; }
  getWriter() {
    if (this.locked) throw new TypeError("this stream has a writer");
    const writer = {
      write: (chunk) => this.#write(chunk),
      close: () => this.#close(),
      abort: (reason) => this.#abort(reason),
      releaseLock: () => { if (this.#writer === writer) this.#writer = null; },
      closed: this.#closed.promise, ready: Promise.resolve(), desiredSize: 1,
    };
    this.#writer = writer;
    return writer;
  }
  async close() { return this.#close(); }
  async abort(reason) { return this.#abort(reason); }
}

export class TransformStream {
  constructor(transformer = {}) {
    let out;
    this.readable = new ReadableStream({ start: (controller) => { out = controller; } }, { highWaterMark: Infinity });
    const controller = {
      enqueue: (chunk) => out.enqueue(chunk),
      error: (reason) => out.error(reason),
      terminate: () => out.close(),
      get desiredSize() { return 1; },
    };
    this.writable = new WritableStream({
      start: () => transformer.start?.(controller),
      write: (chunk) => (transformer.transform ? transformer.transform(chunk, controller) : out.enqueue(chunk)),
      close: async () => { await transformer.flush?.(controller); out.close(); },
      abort: (reason) => out.error(reason),
    });
  }
}

export class TextEncoderStream extends TransformStream {
  constructor() { super({ transform: (text, controller) => controller.enqueue(encode(text)) }); }
  get encoding() { return "utf-8"; }
}

export class TextDecoderStream extends TransformStream {
  constructor(label, options) {
    const decoder = new TextDecoder(label, options);
    const some = (text, controller) => { if (text) controller.enqueue(text); };
    super({
      transform: (chunk, controller) => some(decoder.decode(chunk, { stream: true }), controller),
      flush: (controller) => some(decoder.decode(), controller),
    });
  }
}

/// All bytes of a stream.
export async function collected(stream) {
  const parts = [];
  for await (const chunk of stream) {
    if (!isBytes(chunk)) throw new TypeError("the stream of a body has bytes: encode text first, with TextEncoder");
    parts.push(bytesOf(chunk));
  }
  return joined(parts.length > 0 ? parts : [new Uint8Array()]);
}
