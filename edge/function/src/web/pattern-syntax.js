// The syntax of one component of a `URLPattern`, by https://urlpattern.spec.whatwg.org.

/** @typedef {{ type: string, index: number, value: string }} Token */
/** @typedef {{ text: string, name: string, regexp: string, suffix: string, modifier: string }} Part Fixed `text`, or a named group after it. */
/** @typedef {{ delimiter?: string, prefix?: string, ignoreCase?: boolean }} Options */

const NAME = /[$_\p{ID_Start}](?:[$\p{ID_Continue}]|\u200c|\u200d)*/uy;
const NAME_PART = /^(?:[$\p{ID_Continue}]|\u200c|\u200d)/u;
const ANYTHING = ".*";

/** @param {string} text */
export const escapePattern = (text) => text.replace(/[+*?:{}()\\]/g, "\\$&");
/** @param {string} text */
const escapeRegExp = (text) => text.replace(/[.+*?^${}()[\]|/\\]/g, "\\$&");
/** @param {Part} part */
const isNumbered = ({ name }) => /^\d/.test(name);

/** The expression up to the matching parenthesis, if it is valid. @param {string} input @param {number} start */
function readRegExp(input, start) {
  for (let at = start, depth = 1; at < input.length && input[start] !== "?"; at++) {
    const mark = input[at];
    if (mark === "\\") at++;
    if (input.charCodeAt(at) > 0x7f || (mark === "(" && input[at + 1] !== "?")) break;
    if (mark === "(") depth++;
    if (mark === ")" && --depth === 0) return input.slice(start, at);
  }
  return "";
}

/** The type of a token is its first character, or "char", "invalid" or "end". @param {string} input */
export function tokenize(input) {
  /** @type {Token[]} */
  const tokens = [];
  for (let index = 0; index < input.length; index++) {
    const mark = input[index];
    if (!"\\:(".includes(mark)) {
      tokens.push({ type: "*+?{}".includes(mark) ? mark : "char", index, value: mark });
      continue;
    }
    NAME.lastIndex = index + 1;
    const value = mark === "\\" ? input[index + 1] : mark === ":" ? NAME.exec(input)?.[0] : readRegExp(input, index + 1);
    tokens.push({ type: value ? mark : "invalid", index, value: value || mark });
    if (value) index += value.length + Number(mark === "(");
  }
  return [...tokens, { type: "end", index: input.length, value: "" }];
}

/** @param {string} input @param {(text: string) => string} encode @param {string} prefix @param {string} segment */
function parseParts(input, encode, prefix, segment) {
  const tokens = tokenize(input);
  /** @type {Part[]} */
  const parts = [];
  let [at, number, pending] = [0, 0, ""];
  /** @param {string[]} types */
  const take = (...types) => (types.includes(tokens[at].type) ? tokens[at++].value : "");
  /** @param {string} type */
  const expect = (type) => {
    if (tokens[at++].type !== type) throw new TypeError(`the pattern ${JSON.stringify(input)} is invalid at offset ${tokens[at - 1].index}`);
  };
  const takeText = () => {
    let text = "";
    for (let next; (next = take("char", "\\"));) text += next;
    return text;
  };
  const takeGroup = () => {
    const name = take(":");
    const regexp = take("(") || (name ? segment : take("*") && ANYTHING);
    return { name: name || (regexp && `${number++}`), regexp };
  };
  const flush = () => {
    if (pending) parts.push({ text: encode(pending), name: "", regexp: "", suffix: "", modifier: "" });
    pending = "";
  };
  /** @param {string} text @param {{ name: string, regexp: string }} group @param {string} suffix */
  const add = (text, { name, regexp }, suffix) => {
    const modifier = take("*", "+", "?");
    if (!name && !modifier) return void (pending += text);
    flush();
    if (name && parts.some((part) => part.name === name)) throw new TypeError(`the pattern has the name ${name} twice`);
    if (name || text) parts.push({ text: encode(text), name, regexp, suffix: encode(suffix), modifier });
  };
  while (at < tokens.length) {
    const [mark, group] = [take("char"), takeGroup()];
    if (group.name) {
      if (mark !== prefix) pending += mark;
      add(mark === prefix ? mark : "", group, "");
    } else if (mark || tokens[at].type === "\\") {
      pending += mark || take("\\");
    } else if (take("{")) {
      const [text, inner, suffix] = [takeText(), takeGroup(), takeText()];
      expect("}");
      add(text, inner, suffix);
    } else expect("end");
  }
  flush();
  return parts;
}

/** @param {Part} part */
function writeRegExp({ text, name, regexp, suffix, modifier }) {
  const [before, after] = [escapeRegExp(text), escapeRegExp(suffix)];
  if (!name) return `(?:${before})${modifier}`;
  if (modifier === "" || modifier === "?") return `(?:${before}(${regexp})${after})${modifier}`;
  if (!before && !after) return `((?:${regexp})${modifier})`;
  return `(?:${before}((?:${regexp})(?:${after}${before}(?:${regexp}))*)${after})${modifier === "*" ? "?" : ""}`;
}

/** The canonical form of a part. @param {Part[]} parts @param {number} at @param {string} prefix @param {string} segment */
function writePattern(parts, at, prefix, segment) {
  const [previous, { text, name, regexp, suffix, modifier }, next] = [parts[at - 1], parts[at], parts[at + 1]];
  if (!name) return modifier ? `{${escapePattern(text)}}${modifier}` : escapePattern(text);
  const isNamed = !isNumbered(parts[at]);
  const isBareName = isNamed && regexp === segment;
  const joinsNext = isBareName && !modifier && next && (next.name ? !next.text && !next.suffix && isNumbered(next) : NAME_PART.test(next.text));
  const joinsPrevious = !text && prefix && previous && !previous.name && previous.text.endsWith(prefix);
  const needsBraces = suffix || (text && text !== prefix) || joinsNext || joinsPrevious;
  const isStar = regexp === ANYTHING && !isNamed && (!previous?.name || previous.modifier || needsBraces || text);
  const group = isBareName ? (NAME_PART.test(suffix) ? "\\" : "") : isStar ? "*" : `(${regexp})`;
  const pattern = `${escapePattern(text)}${isNamed ? `:${name}` : ""}${group}${escapePattern(suffix)}`;
  return `${needsBraces ? `{${pattern}}` : pattern}${modifier}`;
}

/** @param {string} input @param {(text: string) => string} encode @param {Options} options */
export function compileComponent(input, encode, { delimiter = "", prefix = "", ignoreCase = false } = {}) {
  const segment = `[^${escapeRegExp(delimiter)}]+?`;
  const parts = parseParts(input, encode, prefix, segment);
  const groups = parts.filter(({ name }) => name);
  try {
    return {
      // The standard has the flag v, with which the engine rejects a "-" outside of a class.
      regexp: new RegExp(`^${parts.map(writeRegExp).join("")}$`, ignoreCase ? "ui" : "u"),
      pattern: parts.map((_, at) => writePattern(parts, at, prefix, segment)).join(""),
      names: groups.map(({ name }) => name),
      hasRegExpGroups: groups.some(({ regexp }) => regexp !== segment && regexp !== ANYTHING),
    };
  } catch (cause) {
    throw new TypeError(`the pattern ${JSON.stringify(input)} has an invalid regular expression`, { cause });
  }
}
