// `crypto`, and calls of the native primitives. `crypto.subtle` loads on first use.

import host from "./host.js";
import { base64, bytesOf } from "./text.js";
import { checkInternal, INTERNAL, loadModule, tagClasses } from "./webidl.js";

const MAX_RANDOM_BYTES = 65_536;

/** @param {unknown} condition @param {string} name @param {string} message @returns {asserts condition} */
export function check(condition, name, message) {
  if (!condition) throw new DOMException(message, name);
}

/** Returns `undefined` if the primitive fails. @param {string} name @param {unknown[]} values */
export const callNative = (name, ...values) => host[name](...values.map((value) => (value instanceof Uint8Array ? base64(value) : value)));

/** @param {number} length */
export function generateBytes(length) {
  const bytes = host.random(length);
  check(bytes, "OperationError", `cannot generate ${length} random bytes`);
  return bytes;
}

export class Crypto {
  /** @param {symbol} token */
  constructor(token) { checkInternal(token); }
  get subtle() { return loadModule("subtle.js").subtle; }
  /** @param {any} array */
  getRandomValues(array) {
    const bytes = bytesOf(array);
    check(!/^(Float|DataView)/.test(array[Symbol.toStringTag]), "TypeMismatchError", "this needs an array of integers");
    check(bytes.length <= MAX_RANDOM_BYTES, "QuotaExceededError", `at most ${MAX_RANDOM_BYTES} bytes at a time`);
    bytes.set(generateBytes(bytes.length));
    return array;
  }
  randomUUID() {
    const bytes = generateBytes(16);
    bytes[6] = (bytes[6] & 0x0f) | 0x40;
    bytes[8] = (bytes[8] & 0x3f) | 0x80;
    return bytes.toHex().replace(/^(.{8})(.{4})(.{4})(.{4})/, "$1-$2-$3-$4-");
  }
}
tagClasses(Crypto);

export const crypto = new Crypto(INTERNAL);
