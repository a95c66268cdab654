// QuickJS tries `/^x/` at every position of a text, so tokenizers such as marked take quadratic time. A sticky copy of such a
// pattern has the same result, and stops after the first position.

/** Below this, compiling a copy costs more than it saves. */
const MIN_LENGTH = 512;

const { exec, compile } = RegExp.prototype;
/** @type {WeakMap<RegExp, RegExp | null>} */
const copies = new WeakMap();

/** Whether each top-level alternative starts with `^`. @param {RegExp} pattern */
function isAnchored({ source, global, multiline, sticky, unicodeSets }) {
  if (global || multiline || sticky || unicodeSets || source[0] !== "^") return false;
  for (let at = 0, depth = 0, isInClass = false; at < source.length; at++) {
    const mark = source[at];
    if (mark === "\\") at++;
    else if (isInClass || mark === "[") isInClass = mark !== "]";
    else if (mark === "(") depth++;
    else if (mark === ")") depth--;
    else if (mark === "|" && depth === 0 && source[at + 1] !== "^") return false;
  }
  return true;
}

Object.assign(RegExp.prototype, {
  /** @this {RegExp} @param {any} text */
  exec(text) {
    if (typeof text !== "string" || text.length < MIN_LENGTH) return exec.call(this, text);
    let copy = copies.get(this);
    if (copy === undefined) copies.set(this, copy = isAnchored(this) ? new RegExp(this, `${this.flags}y`) : null);
    if (copy === null) return exec.call(this, text);
    copy.lastIndex = 0;
    return exec.call(copy, text);
  },
  /** @this {RegExp} @param {string} source @param {string} [flags] */
  compile(source, flags) {
    copies.delete(this);
    return compile.call(this, source, flags);
  },
});
