// `structuredClone`.

import { CLONE, toDictionary } from "./webidl.js";

const COPIED = [Date, RegExp, Boolean, Number, String];

export function structuredClone(value, options) {
  const transfer = [...toDictionary(options).transfer ?? []];
  if (new Set(transfer).size < transfer.length || transfer.some((one) => !(one instanceof ArrayBuffer) || one.detached)) {
    throw new DOMException("only an ArrayBuffer can be transferred, and only once", "DataCloneError");
  }
  const result = copy(value, new Map());
  for (const buffer of transfer) buffer.transfer(0);
  return result;
}

function copy(value, known) {
  if (typeof value === "function" || typeof value === "symbol") {
    throw new DOMException(`a ${typeof value} cannot be cloned`, "DataCloneError");
  }
  if (typeof value !== "object" || value === null) return value;
  if (known.has(value)) return known.get(value);
  const keep = (made) => { known.set(value, made); return made; };
  const kind = COPIED.find((kind) => value instanceof kind);
  if (kind) return keep(new kind(value.valueOf()));
  if (value instanceof BigInt) return keep(Object(value.valueOf()));
  if (value instanceof DOMException) return keep(new DOMException(value.message, value.name));
  if (CLONE in value) return keep(value[CLONE]());
  if (value instanceof ArrayBuffer) {
    if (value.detached) throw new DOMException("a detached ArrayBuffer cannot be cloned", "DataCloneError");
    const made = new ArrayBuffer(value.byteLength, value.resizable ? { maxByteLength: value.maxByteLength } : {});
    new Uint8Array(made).set(new Uint8Array(value));
    return keep(made);
  }
  if (ArrayBuffer.isView(value)) {
    const buffer = copy(value.buffer, known);
    return keep(new globalThis[value[Symbol.toStringTag]](buffer, value.byteOffset, value.length ?? value.byteLength));
  }
  if (value instanceof Map) {
    const made = keep(new Map());
    for (const [key, one] of value) made.set(copy(key, known), copy(one, known));
    return made;
  }
  if (value instanceof Set) {
    const made = keep(new Set());
    for (const one of value) made.add(copy(one, known));
    return made;
  }
  if (value instanceof Error) {
    const kind = [EvalError, RangeError, ReferenceError, SyntaxError, TypeError, URIError].find((kind) => value instanceof kind);
    const made = keep(new (kind ?? Error)(value.message || undefined));
    if ("cause" in value) made.cause = copy(value.cause, known);
    return made;
  }
  if (value instanceof Promise || value instanceof WeakMap || value instanceof WeakSet) {
    throw new DOMException(`a ${value.constructor.name} cannot be cloned`, "DataCloneError");
  }
  const made = keep(Array.isArray(value) ? new Array(value.length) : {});
  for (const key of Object.keys(value)) {
    // Not an assignment: the key may be "__proto__".
    Object.defineProperty(made, key, { value: copy(value[key], known), writable: true, enumerable: true, configurable: true });
  }
  return made;
}
