// Readable byte streams, and readers that bring their own buffer (BYOB).

import { promiseRead, Reader, Source, unwrapReadable } from "./streams.js";
import { attempt, checkInternal, INTERNAL, tagClasses, toDictionary, toUnsigned } from "./webidl.js";

/** @import { Algorithms, Readable, ReadRequest, Strategy } from "./streams.js" */
/**
 * The buffer of a pending read: the standard's pull-into descriptor. All sizes are in bytes.
 * @typedef {object} Target
 * @property {ArrayBuffer} buffer
 * @property {number} capacity
 * @property {number} offset
 * @property {number} length
 * @property {number} filled
 * @property {number} min
 * @property {number} unit
 * @property {any} View
 * @property {boolean} isReleased
 */

/** @param {any} view @returns {Target} */
function createTarget(view, min = 1) {
  const View = Reflect.get(globalThis, view[Symbol.toStringTag]);
  const unit = View.BYTES_PER_ELEMENT ?? 1;
  const { byteOffset: offset, byteLength: length } = view;
  const buffer = view.buffer.transferToFixedLength();
  return { buffer, capacity: buffer.byteLength, offset, length, filled: 0, min: min * unit, unit, View, isReleased: false };
}

/** @param {Target} target */
const takeView = ({ View, buffer, offset, filled, unit }) => new View(buffer.transfer(), offset, filled / unit);

/** @param {unknown} view */
function checkView(view) {
  if (!ArrayBuffer.isView(view) || view.byteLength === 0) throw new TypeError("this needs a typed array or DataView that is not empty");
}

export class ByteSource extends Source {
  isBytes = true;
  /** @type {Target[]} */
  targets = [];
  /** @type {{ request: ReadableStreamBYOBRequest, view: Uint8Array<ArrayBuffer> } | undefined} */
  offer;
  #chunkSize;

  /** @param {Readable} stream @param {Algorithms} algorithms @param {Strategy} strategy @param {number} [chunkSize] */
  constructor(stream, algorithms, strategy, chunkSize) {
    if (strategy.size) throw new RangeError("the strategy of a byte stream cannot have a size function");
    if (chunkSize === 0) throw new TypeError("autoAllocateChunkSize must be more than 0");
    super(stream, algorithms, strategy);
    this.#chunkSize = chunkSize;
  }
  start() { super.start(new ReadableByteStreamController(INTERNAL, this)); }
  clear() {
    super.clear();
    this.offer = undefined;
    this.targets = [];
  }
  release() {
    this.targets.splice(1);
    for (const target of this.targets) target.isReleased = true;
  }
  get byobRequest() {
    if (!this.offer && this.targets.length > 0) {
      const { buffer, offset, length, filled } = this.targets[0];
      this.offer = { request: new ReadableStreamBYOBRequest(INTERNAL, this), view: new Uint8Array(buffer, offset + filled, length - filled) };
    }
    return this.offer?.request ?? null;
  }
  close() {
    const [first] = this.targets;
    if (this.isOpen && this.queue.size === 0 && first && first.filled % first.unit !== 0) throw this.#failPartial();
    super.close();
  }
  #failPartial() {
    const error = new TypeError("the stream ended before the view had enough bytes");
    this.fail(error);
    return error;
  }

  /** @param {ArrayBufferView<ArrayBuffer>} chunk */
  enqueue({ buffer, byteOffset, byteLength }) {
    if (!this.isOpen) return;
    const bytes = new Uint8Array(buffer.transferToFixedLength(), byteOffset, byteLength);
    const [first] = this.targets;
    if (first) {
      first.buffer = first.buffer.transfer();
      this.offer = undefined;
      if (first.isReleased) this.#requeue(first, 0);
    }
    const { reader, requests } = this.stream;
    if (reader?.isByob) {
      this.queue.push(bytes, byteLength);
      this.#commit(this.#fillTargets());
    } else {
      while (requests.length > 0 && this.queue.size > 0) this.read(requests.splice(0, 1)[0]);
      const request = requests.shift();
      if (request) { this.targets.shift(); request.chunk(bytes); } else this.queue.push(bytes, byteLength);
    }
    this.pull();
  }
  /** @param {ReadRequest} request */
  read(request) {
    if (this.queue.size > 0) {
      const bytes = this.queue.shift();
      this.pullOrFinish();
      return request.chunk(bytes);
    }
    if (this.#chunkSize) this.targets.push(createTarget(new Uint8Array(this.#chunkSize)));
    this.stream.requests.push(request);
    this.pull();
  }
  /** @param {ArrayBufferView} view @param {number} min @param {ReadRequest} request */
  readInto(view, min, request) {
    const { stream } = this;
    stream.isDisturbed = true;
    if (stream.state === "errored") return request.error(stream.reason);
    const target = createTarget(view, min);
    const isFirst = this.targets.length === 0;
    if (isFirst && stream.state === "closed") return request.close(takeView(target));
    if (isFirst && this.queue.size > 0) {
      if (this.#fill(target)) {
        this.pullOrFinish();
        return request.chunk(takeView(target));
      }
      if (this.isClosing) return request.error(this.#failPartial());
    }
    this.targets.push(target);
    stream.requests.push(request);
    if (isFirst) this.pull();
  }
  /** @param {number} written @param {ArrayBufferView<ArrayBuffer>} [view] The memory of the offer, after a transfer. */
  respond(written, view) {
    const [first] = this.targets;
    const isClosed = this.stream.state === "closed";
    if (isClosed !== (written === 0)) throw new TypeError("respond with 0 bytes if, and only if, the stream is closed");
    if (view && (view.byteOffset !== first.offset + first.filled || view.buffer.byteLength !== first.capacity)) {
      throw new RangeError("the view must have the offset and buffer size of byobRequest.view");
    }
    if (first.filled + written > first.length) throw new RangeError("the response is longer than byobRequest.view");
    first.buffer = (view ?? first).buffer.transfer();
    first.filled += written;
    this.offer = undefined;
    if (isClosed) {
      if (first.isReleased) this.targets.shift();
      this.#commit(this.targets.splice(0, this.stream.requests.length));
    } else if (first.isReleased) {
      this.#requeue(first, 0);
      this.#commit(this.#fillTargets());
    } else if (first.filled >= first.min) {
      this.#requeue(first, first.filled - (first.filled % first.unit));
      this.#commit([first, ...this.#fillTargets()]);
    }
    this.pull();
  }

  /** Removes the first target, and queues its bytes after the first `kept`. @param {Target} first @param {number} kept */
  #requeue(first, kept) {
    const rest = first.filled - kept;
    if (rest > 0) this.queue.push(new Uint8Array(first.buffer, first.offset + kept, rest).slice(), rest);
    first.filled = kept;
    this.targets.shift();
  }
  /** Moves queued bytes into `target`, and returns whether it has enough. @param {Target} target */
  #fill(target) {
    const available = Math.min(target.filled + this.queue.size, target.length);
    const aligned = available - (available % target.unit);
    const end = aligned >= target.min ? aligned : available;
    while (target.filled < end) {
      const [head] = this.queue.items;
      const count = Math.min(head.size, end - target.filled);
      new Uint8Array(target.buffer).set(head.value.subarray(0, count), target.offset + target.filled);
      target.filled += count;
      this.queue.size -= count;
      head.size -= count;
      if (head.size === 0) this.queue.shift(); else head.value = head.value.subarray(count);
    }
    return aligned >= target.min;
  }
  #fillTargets() {
    let count = 0;
    while (count < this.targets.length && this.queue.size > 0 && this.#fill(this.targets[count])) count++;
    return this.targets.splice(0, count);
  }
  /** @param {Target[]} targets */
  #commit(targets) {
    for (const target of targets) this.stream.requests.shift()?.[this.stream.state === "closed" ? "close" : "chunk"](takeView(target));
  }
}

export class ReadableByteStreamController {
  #source;
  /** @param {symbol} token @param {ByteSource} source */
  constructor(token, source) { checkInternal(token); this.#source = source; }
  get byobRequest() { return this.#source.byobRequest; }
  get desiredSize() { return this.#source.desiredSize; }
  close() { this.#source.checkOpen(); this.#source.close(); }
  /** @param {ArrayBufferView<ArrayBuffer>} chunk */
  enqueue(chunk) { checkView(chunk); this.#source.checkOpen(); this.#source.enqueue(chunk); }
  /** @param {unknown} reason */
  error(reason = undefined) { this.#source.fail(reason); }
}

export class ReadableStreamBYOBRequest {
  #source;
  /** @param {symbol} token @param {ByteSource} source */
  constructor(token, source) { checkInternal(token); this.#source = source; }
  /** @returns {Uint8Array<ArrayBuffer> | null} */
  get view() { return this.#source.offer?.request === this ? this.#source.offer.view : null; }
  /** @param {number} written */
  respond(written) {
    written = toUnsigned(written, "bytesWritten");
    this.#check(this.view);
    this.#source.respond(written);
  }
  /** @param {ArrayBufferView<ArrayBuffer>} view */
  respondWithNewView(view) { this.#check(view); this.#source.respond(view.byteLength, view); }
  /** @param {ArrayBufferView<ArrayBuffer> | null} view */
  #check(view) {
    if (this.view === null) throw new TypeError("this request already has a response");
    if (!ArrayBuffer.isView(view) || view.buffer.detached) throw new TypeError("this needs a view that is not detached");
  }
}

export class ReadableStreamBYOBReader {
  #reader;
  /** @param {unknown} stream */
  constructor(stream) {
    if (!unwrapReadable(stream).source.isBytes) throw new TypeError('a BYOB reader needs a stream of type "bytes"');
    this.#reader = new Reader(unwrapReadable(stream), true);
  }
  get closed() { return this.#reader.closed.promise; }
  /** @param {any} view @param {unknown} options */
  read(view, options = undefined) {
    return promiseRead((request) => {
      const min = toUnsigned(toDictionary(options).min ?? 1, "min");
      checkView(view);
      if (min === 0) throw new TypeError("min must be more than 0");
      if (min > (view.length ?? view.byteLength)) throw new RangeError("min is more than the length of the view");
      this.#reader.stream.source.readInto(view, min, request);
    });
  }
  /** @param {unknown} reason */
  cancel(reason = undefined) { return attempt(() => this.#reader.stream.cancel(reason)); }
  releaseLock() { this.#reader.release(); }
}

tagClasses(ReadableByteStreamController, ReadableStreamBYOBRequest, ReadableStreamBYOBReader);
