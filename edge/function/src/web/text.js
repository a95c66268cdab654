// Bytes and text. Bytes cross the border in base64, which the engine makes quickly.

import host from "./host.js";

const toBase64 = Function.prototype.call.bind(Uint8Array.prototype.toBase64);

/// `data`, an ArrayBuffer or a view, as bytes that share its memory.
export function bytesOf(data) {
  if (data instanceof Uint8Array) return data;
  if (ArrayBuffer.isView(data)) return new Uint8Array(data.buffer, data.byteOffset, data.byteLength);
  if (data instanceof ArrayBuffer) return new Uint8Array(data);
  throw new TypeError("this needs an ArrayBuffer or a view of one");
}

export const isBytes = (data) => data instanceof ArrayBuffer || ArrayBuffer.isView(data);
export const base64 = (data) => toBase64(bytesOf(data));
export const encode = (text) => host.encode(String(text).toWellFormed());
export const decode = (data) => host.decode("utf-8", base64(data), false, false);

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
    let [read, written] = [0, 0];
    for (const one of String(text)) {
      const bytes = encode(one);
      if (written + bytes.length > into.length) break;
      into.set(bytes, written);
      written += bytes.length;
      read += one.length;
    }
    return { read, written };
  }
}

export class TextDecoder {
  #encoding; #fatal; #ignoreBOM; #rest = new Uint8Array();
  constructor(label = "utf-8", { fatal = false, ignoreBOM = false } = {}) {
    this.#encoding = host.encoding(String(label));
    if (this.#encoding === undefined) throw new RangeError(`${label} is not a supported encoding`);
    this.#fatal = Boolean(fatal);
    this.#ignoreBOM = Boolean(ignoreBOM);
  }
  get encoding() { return this.#encoding; }
  get fatal() { return this.#fatal; }
  get ignoreBOM() { return this.#ignoreBOM; }
  decode(data = new Uint8Array(), { stream = false } = {}) {
    let bytes = joined([this.#rest, bytesOf(data)]);
    const whole = stream && this.#encoding === "utf-8" ? wholeCharacters(bytes) : bytes.length;
    this.#rest = bytes.slice(whole);
    bytes = bytes.subarray(0, whole);
    return host.decode(this.#encoding, base64(bytes), this.#fatal, this.#ignoreBOM);
  }
}

// How many bytes come before a character of UTF-8 whose end is missing.
function wholeCharacters(bytes) {
  for (let back = 1; back <= Math.min(3, bytes.length); back++) {
    const byte = bytes[bytes.length - back];
    if (byte >= 0xc0) return (byte >= 0xf0 ? 4 : byte >= 0xe0 ? 3 : 2) > back ? bytes.length - back : bytes.length;
    if (byte < 0x80) break;
  }
  return bytes.length;
}
