// `Headers`: a flat list of names and values, as fields cross the border.

const NAME = /^[!#$%&'*+\-.^_`|~0-9A-Za-z]+$/;
const UNFIT = /[\0\n\r\u0100-\uffff]/;

/// The list of some headers, and headers with a list.
export let listed, withList;
/// The headers of a client's request, and the names in some headers that do not come from there untouched.
export let ofClient, assignedIn;

function nameOf(name) {
  name = String(name);
  if (!NAME.test(name)) throw new TypeError(`${JSON.stringify(name)} is not a valid header name`);
  return name.toLowerCase();
}

function valueOf(value, name) {
  value = String(value).trim();
  if (UNFIT.test(value)) {
    throw new TypeError(`${name}: a header cannot contain line breaks or characters beyond Latin-1`);
  }
  return value;
}

export class Headers {
  #list = [];
  #assigned = null; // null: all names
  static {
    ofClient = (list) => { const headers = withList(list); headers.#assigned = []; return headers; };
    assignedIn = (headers) => headers.#assigned ?? headers.#list.filter((_, at) => at % 2 === 0);
    listed = (headers) => headers.#list;
    withList = (list) => { const headers = new Headers(); headers.#list = list; return headers; };
  }

  constructor(init) {
    if (init === undefined || init === null) return;
    if (typeof init !== "object") throw new TypeError("headers must be an object or a list of pairs");
    if (#list in init) { this.#list = [...init.#list]; this.#assigned = init.#assigned; return; }
    for (const pair of init[Symbol.iterator] ? init : Object.entries(init)) {
      const [name, value, ...more] = pair;
      if (value === undefined || more.length > 0) throw new TypeError("a header must be a pair of name and value");
      this.append(name, value);
    }
  }

  get(name) {
    const values = this.#values(nameOf(name));
    return values.length === 0 ? null : values.join(", ");
  }
  getSetCookie() { return this.#values("set-cookie"); }
  getAll(name) { return this.#values(nameOf(name)); }
  has(name) {
    name = nameOf(name);
    return this.#list.some((part, at) => at % 2 === 0 && part === name);
  }
  append(name, value) {
    name = nameOf(name);
    this.#list.push(name, valueOf(value, name));
    this.#assign(name);
  }
  set(name, value) {
    name = nameOf(name);
    value = valueOf(value, name);
    this.#assign(name);
    const at = this.#list.findIndex((part, at) => at % 2 === 0 && part === name);
    if (at < 0) return void this.#list.push(name, value);
    const after = this.#list.slice(at + 2);
    this.#list = [...this.#list.slice(0, at), name, value, ...after.filter((_, n) => after[n - (n % 2)] !== name)];
  }
  delete(name) {
    name = nameOf(name);
    this.#assign(name);
    const list = this.#list;
    this.#list = list.filter((_, at) => list[at - (at % 2)] !== name);
  }

  // Copies share the array, so it is replaced and never changed.
  #assign(name) {
    if (this.#assigned?.includes(name) === false) this.#assigned = [...this.#assigned, name];
  }
  #values(name) {
    const values = [];
    for (let at = 0; at < this.#list.length; at += 2) if (this.#list[at] === name) values.push(this.#list[at + 1]);
    return values;
  }
  // Sorted, each name once; only cookies keep their lines.
  #sorted() {
    const names = [...new Set(this.#list.filter((_, at) => at % 2 === 0))].sort();
    return names.flatMap((name) => {
      const values = this.#values(name);
      return name === "set-cookie" ? values.map((value) => [name, value]) : [[name, values.join(", ")]];
    });
  }
  forEach(visit, self) { for (const [name, value] of this.#sorted()) visit.call(self, value, name, this); }
  keys() { return this.#sorted().map(([name]) => name).values(); }
  values() { return this.#sorted().map(([, value]) => value).values(); }
  entries() { return this.#sorted().values(); }
  [Symbol.iterator]() { return this.entries(); }
  get [Symbol.toStringTag]() { return "Headers"; }
}
