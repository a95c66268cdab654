// Bytes and text. Bytes cross the border in base64, which the engine makes quickly.

import host from "./host.js";
import { tagClasses, toDictionary } from "./webidl.js";

const toBase64 = Function.prototype.call.bind(Uint8Array.prototype.toBase64);

/** `data`, an ArrayBuffer or a view, as a plain array that shares its memory. @returns {Uint8Array} */
export function bytesOf(data) {
  const isView = ArrayBuffer.isView(data);
  if (isView && data.constructor === Uint8Array && data.length > 0) return data; // not a Buffer, whose slice() does not copy
  const buffer = isView ? data.buffer : data;
  if (!(buffer instanceof ArrayBuffer || buffer instanceof SharedArrayBuffer)) throw new TypeError("this needs an ArrayBuffer or a view of one");
  return buffer.detached ? new Uint8Array() : new Uint8Array(buffer, data.byteOffset, data.byteLength);
}

export const isBytes = (data) => data instanceof ArrayBuffer || ArrayBuffer.isView(data);
export const base64 = (data) => toBase64(bytesOf(data));
export const base64url = (bytes) => toBase64(bytes, { alphabet: "base64url", omitPadding: true });
/// Accepts both alphabets.
export const fromBase64 = (text) => Uint8Array.fromBase64(text.replaceAll("-", "+").replaceAll("_", "/"));
export const toHex = (bytes) => bytes.toHex();
export const fromHex = (text) => Uint8Array.fromHex(text);
export const encode = (text) => host.encode(String(text).toWellFormed());
export const decode = (data) => host.decode(base64(data));

export function joined(parts) {
  if (parts.length === 1) return parts[0];
  const all = new Uint8Array(parts.reduce((length, part) => length + part.length, 0));
  let at = 0;
  for (const part of parts) { all.set(part, at); at += part.length; }
  return all;
}

export class TextEncoder {
  get encoding() { return "utf-8"; }
  encode(text = "") { return encode(text); }
  encodeInto(text, into) {
    if (!(into instanceof Uint8Array)) throw new TypeError("the destination must be a Uint8Array");
    text = `${text}`.slice(0, into.length + 1); // each unit takes a byte or more
    const bytes = encode(text);
    let written = Math.min(bytes.length, into.length);
    while ((bytes[written] & 0xc0) === 0x80) written--;
    if (written > 0) into.set(bytes.subarray(0, written));
    if (written === bytes.length) return { read: text.length, written };
    if (bytes.length === text.length) return { read: written, written };
    let read = text.length;
    for (let at = written; at < bytes.length; at++) if ((bytes[at] & 0xc0) !== 0x80) read -= bytes[at] >= 0xf0 ? 2 : 1;
    return { read, written };
  }
}

export class TextDecoder {
  #encoding; #fatal; #ignoreBOM; #decode;
  constructor(label = "utf-8", options = {}) {
    const { fatal, ignoreBOM } = toDictionary(options);
    this.#encoding = host.encoding(`${label}`.toWellFormed());
    if (this.#encoding === undefined) throw new RangeError(`${label} is not a supported encoding`);
    this.#fatal = Boolean(fatal);
    this.#ignoreBOM = Boolean(ignoreBOM);
  }
  get encoding() { return this.#encoding; }
  get fatal() { return this.#fatal; }
  get ignoreBOM() { return this.#ignoreBOM; }
  /** @param {unknown} data */
  decode(data = new Uint8Array(), options = {}) {
    const { stream } = toDictionary(options);
    this.#decode ??= host.createDecoder(this.#encoding, this.#fatal, this.#ignoreBOM);
    return this.#decode(base64(data), !stream);
  }
}

tagClasses(TextEncoder, TextDecoder);
