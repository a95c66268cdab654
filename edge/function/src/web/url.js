// `URL` and `URLSearchParams`. The edge's own parser does the work.

import host from "./host.js";
import { isObject } from "./webidl.js";

// In the order in which the host returns them.
const PARTS = ["href", "protocol", "username", "password", "host", "hostname", "port", "pathname", "search", "hash", "origin"];

let linked, reparse;

export class URLSearchParams {
  #pairs; #changed;
  static {
    linked = (query, changed) => { const params = new URLSearchParams(query); params.#changed = changed; return params; };
    reparse = (params, search) => { params.#pairs = host.query(search.slice(1)); };
  }

  constructor(init = "") {
    if (isObject(init)) {
      const pairs = [...(init[Symbol.iterator] ? init : new Map(Object.entries(init).map((pair) => pair.map(text))))];
      if (pairs.some((pair) => [...pair].length !== 2)) throw new TypeError("a parameter is a pair of name and value");
      this.#pairs = pairs.flatMap(([name, value]) => [text(name), text(value)]);
    } else {
      this.#pairs = host.query(text(init).replace(/^\?/, ""));
    }
  }

  get size() { return this.#pairs.length / 2; }
  get(name) { return this.getAll(name)[0] ?? null; }
  getAll(name) { return this.#values(text(name)); }
  has(name, value) {
    const values = this.getAll(name);
    return value === undefined ? values.length > 0 : values.includes(text(value));
  }
  append(name, value) {
    this.#pairs.push(text(name), text(value));
    this.#become(this.#pairs);
  }
  delete(name, value) {
    const [pairs, gone, only] = [this.#pairs, text(name), value === undefined ? undefined : text(value)];
    const goes = (at) => pairs[at] === gone && (only === undefined || pairs[at + 1] === only);
    this.#become(pairs.filter((_, at) => !goes(at - (at % 2))));
  }
  set(name, value) {
    [name, value] = [text(name), text(value)];
    const first = this.#pairs.findIndex((part, at) => at % 2 === 0 && part === name);
    if (first < 0) return this.append(name, value);
    const pairs = this.#pairs.with(first + 1, value);
    this.#become(pairs.filter((_, at) => at - (at % 2) === first || pairs[at - (at % 2)] !== name));
  }
  sort() { this.#become([...this].sort(([one], [other]) => (one < other ? -1 : one > other ? 1 : 0)).flat()); }
  forEach(visit, self) { for (const [name, value] of this) visit.call(self, value, name, this); }
  *entries() { for (let at = 0; at < this.#pairs.length; at += 2) yield [this.#pairs[at], this.#pairs[at + 1]]; }
  *keys() { for (const [name] of this) yield name; }
  *values() { for (const [, value] of this) yield value; }
  [Symbol.iterator]() { return this.entries(); }
  toString() { return host.form(this.#pairs); }
  get [Symbol.toStringTag]() { return "URLSearchParams"; }

  #values(name) {
    const values = [];
    for (let at = 0; at < this.#pairs.length; at += 2) if (this.#pairs[at] === name) values.push(this.#pairs[at + 1]);
    return values;
  }
  #become(pairs) {
    this.#pairs = pairs;
    this.#changed?.(String(this));
  }
}

const text = (value) => String(value).toWellFormed();

export class URL {
  #parts; #params;
  constructor(url, base) {
    this.#parts = host.url(text(url), base === undefined ? undefined : text(base));
    if (this.#parts === undefined) {
      throw new TypeError(`${JSON.stringify(String(url))} is not an absolute URL${base === undefined ? "" : ` below ${base}`}`);
    }
  }
  static canParse(url, base) { return host.url(text(url), base === undefined ? undefined : text(base)) !== undefined; }
  static parse(url, base) { return URL.canParse(url, base) ? new URL(url, base) : null; }

  static {
    PARTS.forEach((name, at) => {
      const get = function () { return this.#parts[at]; };
      const set = function (value) {
        if (name === "href") this.#parts = new URL(value).#parts;
        else this.#parts = host.change(this.#parts[0], name, text(value));
        if (this.#params) reparse(this.#params, this.search);
      };
      const accessor = { get, set: name === "origin" ? undefined : set, enumerable: true, configurable: true };
      Object.defineProperty(URL.prototype, name, accessor);
    });
  }
  // For the type checker, which does not see the accessors above. They replace these.
  get href() { return this.#parts[0]; }
  get protocol() { return this.#parts[1]; }
  get host() { return this.#parts[4]; }
  get searchParams() {
    const changed = (query) => { this.#parts = host.change(this.#parts[0], "search", query); };
    return this.#params ??= linked(this.search, changed);
  }
  toString() { return this.href; }
  toJSON() { return this.href; }
  get [Symbol.toStringTag]() { return "URL"; }
}
