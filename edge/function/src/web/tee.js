// `ReadableStream.tee()`. The branches of a byte stream are byte streams, each with its own copy of a chunk.

import { createReadable, Readable, Reader } from "./streams.js";
import { bytesOf } from "./text.js";
import { loadModule, react } from "./webidl.js";

class Tee {
  /** @type {Map<number, unknown>} The reasons of the cancelled branches. */
  #reasons = new Map();
  #cancelled = Promise.withResolvers();
  #isReading = false;
  #readsAgain = [false, false];
  #stream;

  /** @param {Readable} stream */
  constructor(stream) {
    this.#stream = stream;
    this.#lock(false);
    this.branches = [0, 1].map((index) => this.#createBranch(index));
  }
  /** @param {number} index @returns {Readable} */
  #createBranch(index) {
    const algorithms = { pull: () => this.#pull(index), cancel: (/** @type {unknown} */ reason) => this.#cancel(index, reason) };
    if (!this.#stream.source.isBytes) return createReadable(algorithms, { highWaterMark: 1 });
    const branch = new Readable();
    new (loadModule("byte-streams.js").ByteSource)(branch, algorithms, { highWaterMark: 0 }).start();
    return branch;
  }
  /** @param {boolean} isByob */
  #lock(isByob) {
    const reader = new Reader(this.#stream, isByob);
    react(reader.closed.promise, undefined, (error) => {
      if (this.#stream.reader !== reader) return;
      for (const { source } of this.branches) source.fail(error);
      this.#finish();
    });
  }
  #finish() {
    if (this.#reasons.size < 2) this.#cancelled.resolve(undefined);
  }
  /** @param {number} index @param {unknown} reason */
  #cancel(index, reason) {
    this.#reasons.set(index, reason);
    if (this.#reasons.size === 2) this.#cancelled.resolve(this.#stream.cancel([this.#reasons.get(0), this.#reasons.get(1)]));
    return this.#cancelled.promise;
  }
  /** @param {number} index */
  #pull(index) {
    if (this.#isReading) return void (this.#readsAgain[index] = true);
    this.#isReading = true;
    const view = this.branches[index].source.byobRequest?.view;
    if (this.#stream.reader?.isByob !== Boolean(view)) {
      this.#stream.reader?.release();
      this.#lock(Boolean(view));
    }
    const owner = view ? index : undefined;
    /** @type {import("./streams.js").ReadRequest} */
    const request = {
      // An error of the stream takes a microtask to arrive, and must not be overtaken.
      chunk: (chunk) => react(Promise.resolve(), () => this.#deliver(chunk, owner)),
      close: (chunk) => this.#close(chunk, owner),
      error: () => { this.#isReading = false; },
    };
    if (view) this.#stream.source.readInto(view, 1, request); else this.#stream.read(request);
  }
  /** @param {any} chunk @param {number} [owner] The branch whose buffer has the chunk. */
  #deliver(chunk, owner) {
    this.#readsAgain = [false, false];
    const [first, second] = [this.branches[owner ?? 0].source, this.branches[1 - (owner ?? 0)].source];
    const copy = first.isBytes && second.isOpen ? new Uint8Array(bytesOf(chunk)) : chunk;
    if (owner === undefined) first.enqueue(chunk); else if (first.isOpen) first.respond(chunk.byteLength, chunk);
    second.enqueue(copy);
    this.#isReading = false;
    if (this.#readsAgain.includes(true)) this.#pull(this.#readsAgain.indexOf(true));
  }
  /** @param {any} chunk @param {number} [owner] */
  #close(chunk, owner) {
    this.#isReading = false;
    for (const { source } of this.branches) source.close();
    this.branches.forEach(({ source }, index) => {
      if (source.targets?.length > 0) source.respond(0, index === owner ? chunk : undefined);
    });
    this.#finish();
  }
}

/** @param {Readable} stream */
export const tee = (stream) => new Tee(stream).branches;
