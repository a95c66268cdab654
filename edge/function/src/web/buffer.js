// The module `node:buffer`.

import { Blob, File } from "./blob.js";
import { base64, base64url, bytesOf, encode, fromBase64, fromHex, TextDecoder, TextEncoder, toHex } from "./text.js";

/** @typedef {{ encode: (text: string) => Uint8Array<ArrayBuffer>, decode: (bytes: Uint8Array) => string }} Encoding */

/** @param {Uint8Array | Uint16Array} codes */
function joinCodes(codes) {
  let text = "";
  for (let at = 0; at < codes.length; at += 8192) text += Reflect.apply(String.fromCharCode, null, codes.subarray(at, at + 8192));
  return text;
}

/** @param {string} text */
const splitCodes = (text) => new Uint16Array(text.length).map((_, at) => text.charCodeAt(at));

/** Like Node.js, skips what is not base64. @param {string} text */
function parseBase64(text) {
  const digits = text.split("=", 1)[0].replace(/[^\w+/-]/g, "");
  return fromBase64(digits.length % 4 === 1 ? digits.slice(0, -1) : digits);
}

/** Like Node.js, stops at what is not hex. @param {string} text */
const parseHex = (text) => fromHex(text.slice(0, text.search(/[^\da-f]|$/i) & ~1));

const decoder = new TextDecoder("utf-8", { ignoreBOM: true });
/** @type {Encoding} */
const UTF8 = { encode, decode: (bytes) => decoder.decode(bytes) };
/** @type {Encoding} */
const UTF16 = {
  encode: (text) => new Uint8Array(splitCodes(text).buffer),
  decode: (bytes) => joinCodes(new Uint16Array(new Uint8Array(bytes).buffer, 0, bytes.length >> 1)),
};
/** @type {Encoding} */
const LATIN1 = { encode: (text) => new Uint8Array(splitCodes(text)), decode: joinCodes };
/** @type {Record<string, Encoding>} */
const ENCODINGS = {
  utf8: UTF8, "utf-8": UTF8, utf16le: UTF16, "utf-16le": UTF16, ucs2: UTF16, "ucs-2": UTF16, latin1: LATIN1, binary: LATIN1,
  ascii: { ...LATIN1, decode: (bytes) => joinCodes(bytes.map((byte) => byte & 0x7f)) },
  base64: { encode: parseBase64, decode: base64 },
  base64url: { encode: parseBase64, decode: base64url },
  hex: { encode: parseHex, decode: toHex },
};

/** @param {any} name */
function findEncoding(name) {
  if (name && !Bytes.isEncoding(name)) throw Object.assign(new TypeError(`Unknown encoding: ${name}`), { code: "ERR_UNKNOWN_ENCODING" });
  return name ? ENCODINGS[name.toLowerCase()] : UTF8;
}

/** @param {string} name @param {number | bigint} value @param {number | bigint} min @param {number | bigint} max */
function checkRange(name, value, min, max) {
  if (!(value >= min && value <= max)) throw Object.assign(new RangeError(`${name} must be from ${min} to ${max}, not ${value}`), { code: "ERR_OUT_OF_RANGE" });
}

/** @param {any} value @param {unknown} [encoding] @returns {Uint8Array} */
const toBytes = (value, encoding) => (typeof value === "string" ? findEncoding(encoding).encode(value) : typeof value === "object" ? bytesOf(value) : Uint8Array.of(value));

/** @param {Uint8Array} bytes @param {number} step @param {any[]} values */
function search(bytes, step, [value, offset, encoding]) {
  if (typeof offset === "string") [offset, encoding] = [undefined, offset];
  const needle = toBytes(value, encoding);
  const last = bytes.length - needle.length;
  let at = Math.trunc(offset < 0 ? bytes.length + offset : offset);
  if (Number.isNaN(at)) at = step > 0 ? 0 : last;
  if (needle.length === 0) return Math.min(Math.max(at, 0), last);
  for (at = step > 0 ? Math.max(at, 0) : Math.min(at, last); at >= 0 && at <= last; at += step) {
    if (bytes[at] === needle[0] && needle.every((byte, index) => bytes[at + index] === byte)) return at;
  }
  return -1;
}

/** @param {Uint8Array} bytes @param {number} size */
function swapBytes(bytes, size) {
  if (bytes.length % size !== 0) throw new RangeError(`the length must be a multiple of ${size}`);
  for (let at = 0; at < bytes.length; at += size) bytes.subarray(at, at + size).reverse();
  return bytes;
}

class Bytes extends Uint8Array {
  /** @param {any} value @param {any} [encodingOrOffset] @param {any} [length] @returns {Bytes} */
  static from(value, encodingOrOffset, length) {
    if (typeof value === "string") return new Bytes(toBytes(value, typeof encodingOrOffset === "string" && encodingOrOffset));
    if (value instanceof ArrayBuffer || value instanceof SharedArrayBuffer) return new Bytes(/** @type {ArrayBuffer} */ (value), encodingOrOffset, length);
    if (value instanceof String) return Bytes.from(`${value}`, encodingOrOffset);
    if (value?.length !== undefined) return new Bytes(value);
    if (value?.type === "Buffer" && Array.isArray(value.data)) return new Bytes(value.data);
    throw new TypeError("Buffer.from() needs a string, an array or an ArrayBuffer");
  }
  /** @param {number} size @param {unknown} [fill] @param {string} [encoding] */
  static alloc(size, fill, encoding) {
    if (typeof size !== "number") throw new TypeError("size must be a number");
    return fill ? new Bytes(size).fill(fill, encoding) : new Bytes(size);
  }
  /** @param {number} size */
  static allocUnsafe(size) { return Bytes.alloc(size); }
  static allocUnsafeSlow = this.allocUnsafe;
  /** @param {unknown} value */
  static isBuffer(value) { return value instanceof Bytes; }
  /** @param {unknown} name */
  static isEncoding(name) { return typeof name === "string" && Object.hasOwn(ENCODINGS, name.toLowerCase()); }
  /** @param {unknown} value @param {string} [encoding] */
  static byteLength(value, encoding) { return (typeof value === "string" ? toBytes(value, encoding) : bytesOf(value)).length; }
  /** @param {Uint8Array} one @param {Uint8Array} other */
  static compare(one, other) {
    [one, other] = [bytesOf(one), bytesOf(other)];
    const at = one.findIndex((byte, index) => byte !== other[index]);
    return Math.sign(at < 0 || at === other.length ? one.length - other.length : one[at] - other[at]);
  }
  /** @param {Uint8Array[]} parts */
  static concat(parts, length = parts.reduce((sum, part) => sum + part.length, 0)) {
    const all = new Bytes(length);
    let at = 0;
    for (const part of parts) at += all.copy.call(bytesOf(part), all, at);
    return all;
  }

  toString(encoding = "utf8", start = 0, end = this.length) { return findEncoding(encoding).decode(this.subarray(Math.max(start, 0), Math.max(end, 0))); }
  toJSON() { return { type: "Buffer", data: [...this] }; }
  slice(start = 0, end = this.length) { return this.subarray(start, end); }
  /** @param {Uint8Array} other */
  equals(other) { return Bytes.compare(this, other) === 0; }
  /** @param {Uint8Array} other */
  compare(other, otherStart = 0, otherEnd = other.length, start = 0, end = this.length) {
    return Bytes.compare(this.subarray(start, end), other.subarray(otherStart, otherEnd));
  }
  /** @param {Uint8Array} target */
  copy(target, at = 0, start = 0, end = this.length) {
    checkRange("an offset", Math.min(at, start, end), 0, Infinity);
    if (at >= target.length) return 0;
    const part = this.subarray(start, Math.min(end, start + target.length - at));
    target.set(part, at);
    return part.length;
  }
  /** @param {string} text @param {any[]} options Offset, length and encoding. */
  write(text, ...options) {
    const encoding = findEncoding(options.find((one) => typeof one === "string"));
    const [offset = 0, length = this.length] = options.filter((one) => typeof one !== "string");
    checkRange("offset", offset, 0, this.length);
    checkRange("length", length, 0, this.length);
    const target = this.subarray(offset, offset + length);
    if (encoding === UTF8) return new TextEncoder().encodeInto(text, target).written;
    return this.copy.call(encoding.encode(text), target, 0, 0, encoding === UTF16 ? target.length & ~1 : target.length);
  }
  /** @param {unknown} value @param {any[]} options Start, end and encoding. */
  fill(value, ...options) {
    const pattern = toBytes(value || 0, options.find((one) => typeof one === "string"));
    const [start = 0, end = this.length] = options.filter((one) => typeof one !== "string");
    checkRange("offset", start, 0, Infinity);
    checkRange("end", end, 0, this.length);
    if (pattern.length === 0) throw new TypeError("the value has no bytes");
    if (pattern.length === 1) return super.fill(pattern[0], start, end);
    for (let at = start; at < end; at++) this[at] = pattern[(at - start) % pattern.length];
    return this;
  }
  /** @param {unknown[]} values */
  indexOf(...values) { return search(this, 1, values); }
  /** @param {unknown[]} values */
  lastIndexOf(...values) { return search(this, -1, values); }
  /** @param {unknown[]} values */
  includes(...values) { return search(this, 1, values) >= 0; }
  swap16() { return swapBytes(this, 2); }
  swap32() { return swapBytes(this, 4); }
  swap64() { return swapBytes(this, 8); }
}

/** Defines methods such as `readUInt16LE` and `writeUInt16LE`. @param {string} name @param {number} [fixedSize] */
function defineInteger(name, fixedSize) {
  const [isSigned, isLittle, isBig] = [!name.includes("U"), name.endsWith("LE"), name.startsWith("Big")];
  /** @type {(bytes: Bytes, offset: number, size: number) => void} */
  const checkPlace = (bytes, offset, size) => {
    checkRange("byteLength", size, 1, fixedSize ?? 6);
    checkRange("offset", offset, 0, bytes.length - size);
  };
  /** @this {Bytes} */
  function read(offset = 0, size = 0) {
    checkPlace(this, offset, size = fixedSize ?? size);
    let value = 0n;
    for (let at = 0; at < size; at++) value = (value << 8n) | BigInt(this[offset + (isLittle ? size - 1 - at : at)]);
    if (isSigned) value = BigInt.asIntN(size * 8, value);
    return isBig ? value : Number(value);
  }
  /** @this {Bytes} @param {any} number */
  function write(number, offset = 0, size = 0) {
    checkPlace(this, offset, size = fixedSize ?? size);
    const limit = 1n << BigInt(size * 8 - Number(isSigned));
    let value = BigInt(isBig ? number : Math.trunc(number) || 0);
    checkRange("value", value, isSigned ? -limit : 0, limit - 1n);
    for (let at = 0; at < size; at++, value >>= 8n) this[offset + (isLittle ? at : size - 1 - at)] = Number(value & 0xffn);
    return offset + size;
  }
  Object.assign(Bytes.prototype, { [`read${name}`]: read, [`write${name}`]: write });
}

/** @param {string} name @param {32 | 64} bits */
function defineFloat(name, bits) {
  /** @param {Bytes} bytes */
  const view = (bytes) => new DataView(bytes.buffer, bytes.byteOffset, bytes.length);
  /** @this {Bytes} */
  function read(offset = 0) { return view(this)[`getFloat${bits}`](offset, name.endsWith("LE")); }
  /** @this {Bytes} @param {number} value */
  function write(value, offset = 0) {
    view(this)[`setFloat${bits}`](offset, value, name.endsWith("LE"));
    return offset + bits / 8;
  }
  Object.assign(Bytes.prototype, { [`read${name}`]: read, [`write${name}`]: write });
}

for (const type of ["Int", "UInt", "Uint"]) {
  defineInteger(`${type}8`, 1);
  for (const order of ["LE", "BE"]) {
    defineInteger(`${type}${order}`);
    defineInteger(`${type}16${order}`, 2);
    defineInteger(`${type}32${order}`, 4);
    defineInteger(`Big${type}64${order}`, 8);
  }
}
for (const order of ["LE", "BE"]) {
  defineFloat(`Float${order}`, 32);
  defineFloat(`Double${order}`, 64);
}

/** Not a class, because older packages call it without `new`, and copy its members. @param {any[]} values */
export function Buffer(...values) { return typeof values[0] === "number" ? Bytes.alloc(values[0]) : Bytes.from(values[0], values[1], values[2]); }
for (const name of Object.getOwnPropertyNames(Bytes)) Reflect.set(Buffer, name, Reflect.get(Bytes, name));
Object.setPrototypeOf(Buffer, Uint8Array);
Object.defineProperty(Buffer, Symbol.species, { value: Bytes });
Reflect.set(Bytes.prototype, "constructor", Buffer);

/** @param {BufferSource} data */
export const isAscii = (data) => bytesOf(data).every((byte) => byte < 0x80);
/** @param {BufferSource} data */
export const isUtf8 = (data) => base64(encode(decoder.decode(data))) === base64(data);
export const kMaxLength = 2 ** 31 - 1;
export const constants = { MAX_LENGTH: kMaxLength, MAX_STRING_LENGTH: 2 ** 30 - 1 };
export const { atob, btoa } = globalThis;
export { Blob, File };
export default { atob, Blob, btoa, Buffer, constants, File, isAscii, isUtf8, kMaxLength };
