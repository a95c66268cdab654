// `CompressionStream` and `DecompressionStream`.

import host from "./host.js";
import { base64, bytesOf } from "./text.js";
import { TransformStream, waitForReader } from "./transform.js";
import { tagClasses } from "./webidl.js";

/** @import { TransformStreamDefaultController as Controller } from "./transform.js" */

const FORMATS = ["gzip", "deflate", "deflate-raw"];
const MAX_INPUT = 16_384;
/** Native memory of a codec. A buffer of this size makes it count for the memory limit and the garbage collector. */
const [COMPRESSOR_BYTES, DECOMPRESSOR_BYTES] = [384 << 10, 48 << 10];

class Codec {
  /** @type {{ reserved: ArrayBuffer, convert: import("./webidl.js").Callback } | undefined} */
  #native;
  #hasEnded = false;
  #format; #compresses;

  /** @param {string} format @param {boolean} compresses */
  constructor(format, compresses) {
    if (!FORMATS.includes(format)) throw new TypeError(`the format must be one of ${FORMATS.join(", ")}`);
    this.#format = format;
    this.#compresses = compresses;
  }
  /** @param {unknown} chunk @param {Controller} controller */
  async transform(chunk, controller) {
    const input = bytesOf(chunk);
    for (let at = 0, hasMore = false; at < input.length || hasMore;) {
      if (this.#hasEnded) throw new TypeError("there is data after the end of the compressed stream");
      if (at > 0 || hasMore) await waitForReader(controller);
      const { read, isFull } = this.#convert(base64(input.subarray(at, at + MAX_INPUT)), controller);
      at += read;
      hasMore = isFull && !this.#hasEnded;
    }
  }
  /** @param {Controller} controller */
  flush(controller) {
    if (!this.#compresses && !this.#hasEnded) throw new TypeError("the compressed stream is truncated");
    while (!this.#hasEnded) this.#convert(undefined, controller);
  }
  /** @param {string | undefined} input @param {Controller} controller */
  #convert(input, controller) {
    this.#native ??= {
      reserved: new ArrayBuffer(this.#compresses ? COMPRESSOR_BYTES : DECOMPRESSOR_BYTES),
      convert: host.createCodec(this.#format, this.#compresses),
    };
    const result = this.#native.convert(input);
    this.#hasEnded = result.hasEnded;
    if (this.#hasEnded) this.#native = undefined;
    if (result.output.length > 0) controller.enqueue(result.output);
    return result;
  }
}

export class CompressionStream extends TransformStream {
  /** @param {unknown} format */
  constructor(format) { super(new Codec(`${format}`, true)); }
}

export class DecompressionStream extends TransformStream {
  /** @param {unknown} format */
  constructor(format) { super(new Codec(`${format}`, false)); }
}

tagClasses(CompressionStream, DecompressionStream);
