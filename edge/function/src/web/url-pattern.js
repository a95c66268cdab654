// `URLPattern`: splits patterns and URLs into components, and matches each.

import { compileComponent, escapePattern, tokenize } from "./pattern-syntax.js";
import { URL } from "./url.js";
import { isObject, tagClasses, toDictionary } from "./webidl.js";

/** @typedef {Record<string, string>} Components */

const NAMES = ["protocol", "username", "password", "hostname", "port", "pathname", "search", "hash"];
const SPECIAL_PORTS = new Map(Object.entries({ http: "80", https: "443", ws: "80", wss: "443", ftp: "21", file: "" }));
/** @type {Record<string, RegExp>} */
const DELIMITERS = { protocol: /:$/, search: /^\?/, hash: /^#/ };

/** @type {(name: string, value: string) => string} */
const stripDelimiter = (name, value) => (name in DELIMITERS ? value.replace(DELIMITERS[name], "") : value);
/** @param {any} url @returns {Components} */
const splitUrl = (url) => Object.fromEntries(NAMES.map((name) => [name, stripDelimiter(name, url[name])]));
/** @type {(name: string, value: string, url?: string) => string} */
const applySetter = (name, value, url = "https://dummy.invalid/") => Object.assign(new URL(url), { [name]: value })[name];

/** @type {Record<string, (text: string) => string | false>} */
const ENCODERS = {
  protocol: (text) => splitUrl(new URL(`${text}://dummy.invalid`)).protocol,
  username: (text) => applySetter("username", text),
  password: (text) => applySetter("password", text),
  hostname(text) {
    const hostname = applySetter("hostname", text); // the setter ignores an invalid value
    return hostname === applySetter("hostname", text, "https://other.invalid/") && hostname;
  },
  ipv6: (text) => /^[\da-f[\]:]*$/i.test(text) && text.toLowerCase(),
  port: (text) => applySetter("port", text, "dummy://dummy.invalid/") || false,
  pathname: (text) => (text[0] === "/" ? applySetter("pathname", text) : applySetter("pathname", `/-${text}`).slice(2)),
  opaquePath: (text) => splitUrl(new URL(`dummy:-${text.split(/[?#]/)[0]}-`)).pathname.slice(1, -1),
  search: (text) => applySetter("search", `?${text}`).slice(1),
  hash: (text) => applySetter("hash", `#${text}`).slice(1),
};

/** @param {string} kind @param {string} text */
function canonicalize(kind, text) {
  const result = text && ENCODERS[kind](text);
  if (result === false) throw new TypeError(`${JSON.stringify(text)} is not a valid ${kind}`);
  return result;
}

/** @param {string} kind @param {string} pattern @param {import("./pattern-syntax.js").Options} [options] */
const compile = (kind, pattern, options) => compileComponent(pattern, (text) => canonicalize(kind, text), options);

/** @param {string} protocol A pattern. */
function matchesSpecialScheme(protocol) {
  const { regexp } = compile("protocol", protocol);
  return [...SPECIAL_PORTS.keys()].some((scheme) => regexp.test(scheme));
}

/** `input` with a space for each character that cannot separate components. @param {string} input */
function maskPattern(input) {
  const mask = Array(input.length).fill(" ");
  let [depth, previous] = [0, ""];
  for (const { type, index, value } of tokenize(input)) {
    if (type === "{") depth++;
    if (type === "}" && depth > 0) depth--;
    const isLiteral = ["char", "\\", "invalid"].includes(type) || (type === "?" && ![":", "(", "}", "*"].includes(previous));
    if (depth === 0 && isLiteral) mask[index] = value;
    previous = type;
  }
  return mask.join("");
}

/** Splits a pattern for a whole URL. @param {string} input */
function splitPattern(input) {
  const mask = maskPattern(input);
  /** @type {Components} */
  const result = {};
  let at = 0;
  /** @param {RegExp} extent */
  const take = (extent) => input.slice(at, at += extent.exec(mask.slice(at))?.[0].length ?? 0);
  /** @param {string} mark */
  const skip = (mark) => mask[at] === mark && (at += input[at] === "\\" ? 2 : 1);
  if (mask.includes(":")) {
    Object.assign(result, { protocol: take(/^[^:]*/), hostname: "", port: "" });
    skip(":");
    const isSpecial = matchesSpecialScheme(result.protocol);
    if (take(/^\/\//) || isSpecial) {
      if (/^[^/?#]*@/.test(mask.slice(at))) {
        result.username = take(/^[^:@]*/);
        if (skip(":")) result.password = take(/^[^@]*/);
        skip("@");
      }
      result.hostname = take(/^(?:\[[^\]/?#]*|[^:/?#])*/);
      if (skip(":")) result.port = take(/^[^/?#]*/);
      if (at === input.length) return result;
    }
    result.pathname = take(/^[^?#]*/) || (isSpecial ? "/" : "");
  } else if (!/^[?#]/.test(mask)) result.pathname = take(/^[^?#]*/);
  if (skip("?")) result.search = take(/^[^#]*/);
  if (skip("#")) result.hash = input.slice(at);
  if ("hash" in result && "pathname" in result) result.search ??= "";
  return result;
}

/** Takes the components before the first given one from `baseURL`. @param {Components} init @param {boolean} isPattern */
function applyBase(init, isPattern) {
  const result = Object.fromEntries(NAMES.filter((name) => name in init).map((name) => [name, stripDelimiter(name, init[name])]));
  if (init.baseURL === undefined) return result;
  const base = splitUrl(new URL(init.baseURL));
  const escape = isPattern ? escapePattern : String;
  for (const rest of [["pathname", "search", "hash"], isPattern ? [] : ["username", "password"]]) {
    for (const name of ["protocol", "hostname", "port", ...rest]) {
      if (name in init) break;
      result[name] = escape(base[name]);
    }
  }
  if ("pathname" in init && base.pathname[0] === "/" && !(isPattern ? /^[\\{]?\// : /^\//).test(init.pathname)) {
    result.pathname = escape(base.pathname.slice(0, base.pathname.lastIndexOf("/") + 1)) + init.pathname;
  }
  return result;
}

/** @param {Components} init */
function canonicalizeInput(init) {
  const result = applyBase(init, false);
  for (const name of NAMES) {
    const isOpaque = name === "pathname" && result.protocol && !SPECIAL_PORTS.has(result.protocol);
    result[name] = canonicalize(isOpaque ? "opaquePath" : name, result[name] ?? "");
  }
  if (SPECIAL_PORTS.get(result.protocol) === result.port) result.port = "";
  return result;
}

/** @param {any} input @param {unknown} base @returns {string | Components} */
function convertInput(input, base) {
  if (!isObject(input ??= {})) return `${input}`.toWellFormed();
  if (base !== undefined) throw new TypeError("with an object, the base URL goes into its baseURL");
  return Object.fromEntries([...NAMES, "baseURL"].filter((name) => input[name] !== undefined).map((name) => [name, `${input[name]}`.toWellFormed()]));
}

export class URLPattern {
  #components;
  static {
    NAMES.forEach((name, at) => Object.defineProperty(this.prototype, name, { get() { return this.#components[at].pattern; }, enumerable: true, configurable: true }));
  }

  /** @param {unknown} input @param {any} base @param {unknown} options */
  constructor(input = undefined, base = undefined, options = undefined) {
    if (options === undefined && typeof base === "object" && !(base instanceof URL)) [base, options] = [undefined, base];
    const { ignoreCase } = toDictionary(options);
    let init = convertInput(input, base);
    if (typeof init === "string") {
      init = { ...splitPattern(init), baseURL: base };
      if (base === undefined && init.protocol === undefined) throw new TypeError("a relative pattern needs a base URL");
    }
    const patterns = applyBase(init, true);
    for (const name of NAMES) patterns[name] ??= "*";
    if (SPECIAL_PORTS.get(patterns.protocol) === patterns.port) patterns.port = "";
    this.#components = NAMES.map((name) => {
      const pattern = patterns[name];
      if (name === "hostname") return compile(/^(\[.|[{\\]\[)/.test(pattern) ? "ipv6" : name, pattern, { delimiter: "." });
      if (name !== "pathname") return compile(name, pattern, { ignoreCase: ignoreCase && (name === "search" || name === "hash") });
      if (!matchesSpecialScheme(patterns.protocol)) return compile("opaquePath", pattern, { ignoreCase });
      return compile(name, pattern, { delimiter: "/", prefix: "/", ignoreCase });
    });
  }
  get hasRegExpGroups() { return this.#components.some((component) => component.hasRegExpGroups); }
  /** @param {unknown} input @param {unknown} base */
  test(input = undefined, base = undefined) { return this.exec(input, base) !== null; }
  /** @param {unknown} input @param {unknown} base */
  exec(input = undefined, base = undefined) {
    const init = convertInput(input, base);
    let values;
    try { values = typeof init === "string" ? splitUrl(new URL(init, base)) : canonicalizeInput(init); } catch (error) {
      if (error instanceof TypeError) return null;
      throw error;
    }
    /** @type {Record<string, unknown>} */
    const result = { inputs: base === undefined ? [init] : [init, `${base}`] };
    for (const [at, { regexp, names }] of this.#components.entries()) {
      const match = regexp.exec(values[NAMES[at]]);
      if (!match) return null;
      result[NAMES[at]] = { input: match.input, groups: Object.fromEntries(names.map((name, index) => [name, match[index + 1]])) };
    }
    return result;
  }
}
tagClasses(URLPattern);
