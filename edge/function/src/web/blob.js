// `Blob`, `File` and `FormData`, and forms as bodies have them.

import { base64, bytesOf, decode, encode, isBytes, joined } from "./text.js";
import { ReadableStream } from "./streams.js";
import { CLONE, tagClasses, toDictionary } from "./webidl.js";

const CHUNK_BYTES = 65_536;

export let contentOf;

export class Blob {
  #bytes; #type;
  static { contentOf = (blob) => blob.#bytes; }
  constructor(parts = [], options = {}) {
    const part = (one) => (one instanceof Blob ? one.#bytes : isBytes(one) ? bytesOf(one).slice() : encode(one));
    this.#bytes = joined([new Uint8Array(), ...[...parts].map(part)]);
    const { type = "" } = toDictionary(options);
    this.#type = /[^ -~]/.test(type) ? "" : `${type}`.toLowerCase();
  }
  [CLONE]() { return new Blob([this], { type: this.#type }); }
  get size() { return this.#bytes.length; }
  get type() { return this.#type; }
  async text() { return decode(this.#bytes); }
  async bytes() { return this.#bytes.slice(); }
  async arrayBuffer() { return this.#bytes.slice().buffer; }
  slice(from = 0, to = this.size, type = "") { return new Blob([this.#bytes.slice(from, to)], { type }); }
  stream() {
    let at = 0;
    const pull = (controller) => {
      if (at < this.size) return controller.enqueue(this.#bytes.slice(at, at += CHUNK_BYTES));
      controller.close();
      controller.byobRequest?.respond(0);
    };
    return new ReadableStream({ type: "bytes", pull });
  }
}

export class File extends Blob {
  #name; #lastModified;
  constructor(parts, name, options = {}) {
    super(parts, options);
    this.#name = String(name);
    this.#lastModified = Math.trunc(options?.lastModified ?? Date.now()) || 0;
  }
  [CLONE]() { return new File([this], this.#name, this); }
  get name() { return this.#name; }
  get lastModified() { return this.#lastModified; }
}

export class FormData {
  #entries = [];
  #entry(name, value, file) {
    if (!(value instanceof Blob)) return [String(name), String(value)];
    const isNamed = value instanceof File && file === undefined;
    return [String(name), isNamed ? value : new File([value], file ?? "blob", { type: value.type })];
  }
  append(name, value, file) { this.#entries.push(this.#entry(name, value, file)); }
  delete(name) { this.#entries = this.#entries.filter(([one]) => one !== String(name)); }
  get(name) { return this.getAll(name)[0] ?? null; }
  getAll(name) { return this.#entries.filter(([one]) => one === String(name)).map(([, value]) => value); }
  has(name) { return this.getAll(name).length > 0; }
  set(name, value, file) {
    const at = this.#entries.findIndex(([one]) => one === String(name));
    if (at < 0) return this.append(name, value, file);
    const others = this.#entries.filter(([one], place) => one !== String(name) || place === at);
    this.#entries = others.with(others.findIndex(([one]) => one === String(name)), this.#entry(name, value, file));
  }
  forEach(visit, self) { for (const [name, value] of this) visit.call(self, value, name, this); }
  keys() { return this.#entries.map(([name]) => name).values(); }
  values() { return this.#entries.map(([, value]) => value).values(); }
  entries() { return this.#entries.map((entry) => [...entry]).values(); }
  [Symbol.iterator]() { return this.entries(); }
}

tagClasses(Blob, File, FormData);

const quoted = (text) => text.replace(/\r?\n|\r/g, "%0D%0A").replaceAll('"', "%22");

/// A form as a body, and the type of that.
export function written(form) {
  const boundary = `----form-${base64(crypto.getRandomValues(new Uint8Array(18))).replace(/[+/]/g, "x")}`;
  const parts = [...form].flatMap(([name, value]) => {
    const head = `--${boundary}\r\ncontent-disposition: form-data; name="${quoted(name)}"`;
    if (typeof value === "string") return [encode(`${head}\r\n\r\n${value.replace(/\r?\n|\r/g, "\r\n")}\r\n`)];
    const kind = value.type || "application/octet-stream";
    return [encode(`${head}; filename="${quoted(value.name)}"\r\ncontent-type: ${kind}\r\n\r\n`), contentOf(value), encode("\r\n")];
  });
  return [joined([...parts, encode(`--${boundary}--\r\n`)]), `multipart/form-data; boundary=${boundary}`];
}

/// The form in a body of type `kind`.
export function read(bytes, kind) {
  const form = new FormData();
  if (/^application\/x-www-form-urlencoded\b/i.test(kind)) {
    for (const [name, value] of new URLSearchParams(decode(bytes))) form.append(name, value);
    return form;
  }
  const boundary = /^multipart\/form-data\b.*;\s*boundary=(?:"([^"]+)"|([^;\s]+))/i.exec(kind);
  if (!boundary) throw new TypeError(`a body of type ${JSON.stringify(kind)} is not a form`);
  // Each byte as a character: places in the text are places in the bytes.
  const text = new TextDecoder("x-user-defined").decode(bytes).replace(/[\uf780-\uf7ff]/g, (one) => String.fromCharCode(one.charCodeAt(0) & 0xff));
  const mark = `--${boundary[1] ?? boundary[2]}`;
  let at = text.indexOf(mark);
  if (at < 0) throw new TypeError("the form has no part");
  while (!text.startsWith("--", at + mark.length)) {
    const body = text.indexOf("\r\n\r\n", at);
    const next = text.indexOf(`\r\n${mark}`, body);
    if (body < 0 || next < 0) throw new TypeError("the form has no end");
    append(form, decode(bytes.subarray(at, body)), bytes.subarray(body + 4, Math.max(next, body + 4)));
    at = next + 2;
  }
  return form;
}

function append(form, head, content) {
  const parameter = (name) => new RegExp(`^content-disposition:[^\\r\\n]*;\\s*${name}="([^"]*)"`, "im").exec(head)?.[1].replaceAll("%22", '"');
  const name = parameter("name");
  if (name === undefined) throw new TypeError("a part of the form has no name");
  const file = parameter("filename");
  if (file === undefined) return form.append(name, decode(content));
  const type = /^content-type:\s*([^\r\n]*)/im.exec(head)?.[1].trim() ?? "text/plain";
  form.append(name, new File([content], file, { type }));
}
