// `Headers`: one string of "\nname:value" lines, as the edge sends them. The engine searches it natively, and a copy costs nothing.

import { INTERNAL, isObject, tagClasses } from "./webidl.js";

export const TOKEN = /^[!#$%&'*+\-.^_`|~0-9A-Za-z]+$/;
const PLAIN_VALUE = /^[!-~][ -~]*(?<! )$/;
const INVALID_VALUE = /[\0\n\r\u0100-\uffff]/;
const WHITESPACE = " \t\r\n";
const MAX_CACHED = 512, MAX_CACHED_LENGTH = 64;
const SET_COOKIE = "\nset-cookie:";

/** Checking a name takes longer than the rest of most calls. @type {Map<string, string>} */
const prefixes = new Map();
/** The same for the first values, which include a script's constants. @type {Set<string>} */
const plainValues = new Set();

/** The start of the lines with this name. @param {unknown} given */
function toPrefix(given) {
  const name = `${given}`;
  let prefix = prefixes.get(name);
  if (prefix !== undefined) return prefix;
  if (!TOKEN.test(name)) throw new TypeError(`${JSON.stringify(name)} is not a valid header name`);
  prefix = `\n${name.toLowerCase()}:`;
  if (prefixes.size >= MAX_CACHED) prefixes.clear();
  if (name.length <= MAX_CACHED_LENGTH) prefixes.set(name, prefix);
  return prefix;
}

/** @param {string} prefix @param {unknown} given */
function toLine(prefix, given) {
  let value = `${given}`, start = 0, end = value.length;
  if (plainValues.has(value)) return prefix + value;
  if (PLAIN_VALUE.test(value)) {
    if (plainValues.size < MAX_CACHED && end <= MAX_CACHED_LENGTH) plainValues.add(value);
    return prefix + value;
  }
  while (start < end && WHITESPACE.includes(value[start])) start++;
  while (start < end && WHITESPACE.includes(value[end - 1])) end--;
  value = value.slice(start, end);
  if (INVALID_VALUE.test(value)) throw new TypeError(`${prefix.slice(1)} a header cannot contain line breaks or characters beyond Latin-1`);
  return prefix + value;
}

/** @param {string} text @param {number} start */
function findLineEnd(text, start) {
  const end = text.indexOf("\n", start + 1);
  return end < 0 ? text.length : end;
}

/** @param {string} text @param {string} prefix */
function findValues(text, prefix) {
  const values = [];
  for (let at = text.indexOf(prefix); at >= 0; at = text.indexOf(prefix, at)) {
    values.push(text.slice(at + prefix.length, at = findLineEnd(text, at)));
  }
  return values;
}

/** Puts `line` in the place of all lines that start with `prefix`. @param {string} text @param {string} prefix */
export function replaceLines(text, prefix, line = "") {
  let result = "", end = 0;
  for (let at = text.indexOf(prefix); at >= 0; at = text.indexOf(prefix, end)) {
    result += text.slice(end, at) + line;
    line = "";
    end = findLineEnd(text, at);
  }
  return end === 0 ? text + line : result + text.slice(end);
}

/** @param {string} text @param {unknown} name */
export function findHeader(text, name) {
  const prefix = toPrefix(name);
  return text.includes(prefix) ? findValues(text, prefix).join(", ") : null;
}

/** Sorted, and each name once: only cookies keep their lines. @param {string} text */
function listEntries(text) {
  const lines = text.split("\n").slice(1).map((line) => [line.slice(0, line.indexOf(":")), line.slice(line.indexOf(":") + 1)]);
  /** @type {string[][]} */
  const entries = [];
  for (const line of lines.sort((a, b) => (a[0] < b[0] ? -1 : +(a[0] > b[0])))) {
    const last = entries.at(-1);
    if (last?.[0] === line[0] && line[0] !== "set-cookie") last[1] += `, ${line[1]}`; else entries.push(line);
  }
  return entries;
}

/** @type {(headers: Headers) => string} */
export let serializeHeaders;
/** `assigned` is an empty list for the headers of a client's request. @type {(text: string, assigned?: string[]) => Headers} */
export let wrapHeaders;
/** The names that do not come untouched from the client's request. @type {(headers: Headers) => string[]} */
export let listAssigned;

export class Headers {
  #text = "";
  /** Undefined: all names. Copies share the array, so it is replaced and never changed. @type {string[] | undefined} */
  #assigned;
  static {
    serializeHeaders = (headers) => headers.#text;
    listAssigned = (headers) => headers.#assigned ?? listEntries(headers.#text).map((entry) => entry[0]);
    wrapHeaders = (text, assigned) => {
      const headers = new Headers();
      headers.#text = text;
      headers.#assigned = assigned;
      return headers;
    };
  }

  /** @param {any} init */
  constructor(init = undefined) {
    if (init === undefined || init === null) return;
    if (!isObject(init)) throw new TypeError("headers must be an object or a list of pairs");
    const iterate = init[Symbol.iterator];
    if (iterate === Headers.prototype.entries && #text in init) {
      this.#text = init.#text;
      this.#assigned = init.#assigned;
    } else if (iterate === undefined || iterate === null) {
      for (const name of Reflect.ownKeys(init)) {
        if (Reflect.getOwnPropertyDescriptor(init, name)?.enumerable) this.#text += toLine(toPrefix(name), init[name]);
      }
    } else {
      for (const entry of init) {
        const pair = isObject(entry) ? [...entry] : [];
        if (pair.length !== 2) throw new TypeError("a header must be a pair of name and value");
        this.#text += toLine(toPrefix(pair[0]), pair[1]);
      }
    }
  }

  /** @param {unknown} name */
  get(name) { return findHeader(this.#text, name); }
  getSetCookie() { return findValues(this.#text, SET_COOKIE); }
  /** @param {unknown} name */
  getAll(name) { return findValues(this.#text, toPrefix(name)); }
  /** @param {unknown} name */
  has(name) { return this.#text.includes(toPrefix(name)); }
  /** @param {unknown} name @param {unknown} value */
  append(name, value) {
    const prefix = toPrefix(name), line = toLine(prefix, value);
    this.#text += line;
    this.#assigned &&= addName(this.#assigned, prefix);
  }
  /** @param {unknown} name @param {unknown} value */
  set(name, value) {
    const prefix = toPrefix(name), line = toLine(prefix, value);
    this.#text = replaceLines(this.#text, prefix, line);
    this.#assigned &&= addName(this.#assigned, prefix);
  }
  /** @param {unknown} name */
  delete(name) {
    const prefix = toPrefix(name);
    this.#text = replaceLines(this.#text, prefix);
    this.#assigned &&= addName(this.#assigned, prefix);
  }
  /** @param {Function} visit @param {unknown} self */
  forEach(visit, self = undefined) {
    if (typeof visit !== "function") throw new TypeError("forEach needs a function");
    for (const entry of this.entries()) visit.call(self, entry[1], entry[0], this);
  }
  keys() { return iterateHeaders(this, (entry) => entry[0]); }
  values() { return iterateHeaders(this, (entry) => entry[1]); }
  entries() { return iterateHeaders(this, (entry) => entry); }
}
Object.defineProperty(Headers.prototype, Symbol.iterator, { value: Headers.prototype.entries, writable: true, configurable: true });
tagClasses(Headers);

/** @param {string[]} names @param {string} prefix */
function addName(names, prefix) {
  const name = prefix.slice(1, -1);
  return names.includes(name) ? names : names.concat(name);
}

const iteratorPrototype = {
  __proto__: Object.getPrototypeOf(Object.getPrototypeOf([].values())),
  [Symbol.toStringTag]: "Headers Iterator",
  /** @this {any} */
  next() { return this[INTERNAL].next(); },
};

/**
 * Iterates over a snapshot, unlike the standard: there, a loop that deletes private headers skips every second one.
 * @param {Headers} headers @param {(entry: string[]) => unknown} select @returns {any}
 */
function iterateHeaders(headers, select) {
  return { __proto__: iteratorPrototype, [INTERNAL]: listEntries(serializeHeaders(headers)).map(select).values() };
}
