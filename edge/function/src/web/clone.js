// `structuredClone`.

const COPIED = [Date, RegExp, Boolean, Number, String];

export function structuredClone(value, { transfer = [] } = {}) {
  if (transfer.length > 0) throw new DOMException("transferring objects is not supported", "DataCloneError");
  return copy(value, new Map());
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
  if (value instanceof ArrayBuffer) return keep(value.slice(0));
  if (ArrayBuffer.isView(value)) {
    const buffer = copy(value.buffer, known);
    return keep(new value.constructor(buffer, value.byteOffset, value.length ?? value.byteLength));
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
    const made = keep(new (kind ?? Error)(value.message));
    if ("cause" in value) made.cause = copy(value.cause, known);
    return made;
  }
  if (value instanceof Promise || value instanceof WeakMap || value instanceof WeakSet) {
    throw new DOMException(`a ${value.constructor.name} cannot be cloned`, "DataCloneError");
  }
  const made = keep(Array.isArray(value) ? new Array(value.length) : {});
  for (const key of Object.keys(value)) made[key] = copy(value[key], known);
  return made;
}
