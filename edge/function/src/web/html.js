// `HTMLRewriter`. For each chunk, it finds out what there are handlers for, calls them one after the other, and then makes their
// changes: so a handler may wait.

import host from "./host.js";
import { takeBody, toStream } from "./body.js";
import { findHeader, replaceLines } from "./headers.js";
import { getResponseState, Response, toHeaderText } from "./message.js";
import { ReadableStream } from "./streams.js";
import { base64, bytesOf } from "./text.js";
import { ignore, INTERNAL } from "./webidl.js";

/** Bounds the parts that are in memory at once. */
const MAX_SLICE = 16 << 10;

class Part {
  changes = [];
  #removed = false;
  change(verb, one = "", other = "") { this.changes.push(verb, String(one).toWellFormed(), String(other).toWellFormed()); return this; }
  get removed() { return this.#removed; }
  before(content, options) { return this.change("before", content, options?.html ? "html" : ""); }
  after(content, options) { return this.change("after", content, options?.html ? "html" : ""); }
  replace(content, options) { this.#removed = true; return this.change("replace", content, options?.html ? "html" : ""); }
  remove() { this.#removed = true; return this.change("remove"); }
}

class Element extends Part {
  #name; #attributes; #hasEnd;
  ends = []; // handlers for its end tag
  constructor([name, namespace, hasEnd, ...attributes]) {
    super();
    [this.#name, this.#hasEnd] = [name, hasEnd !== ""];
    this.namespaceURI = namespace;
    this.#attributes = new Map();
    for (let at = 0; at < attributes.length; at += 2) this.#attributes.set(attributes[at], attributes[at + 1]);
  }
  get tagName() { return this.#name; }
  set tagName(name) { this.#name = String(name); this.change("tagName", name); }
  get attributes() { return this.#attributes.entries(); }
  getAttribute(name) { return this.#attributes.get(String(name).toLowerCase()) ?? null; }
  hasAttribute(name) { return this.#attributes.has(String(name).toLowerCase()); }
  setAttribute(name, value) {
    this.#attributes.set(String(name).toLowerCase(), String(value));
    return this.change("setAttribute", name, value);
  }
  removeAttribute(name) {
    this.#attributes.delete(String(name).toLowerCase());
    return this.change("removeAttribute", name);
  }
  prepend(content, options) { return this.change("prepend", content, options?.html ? "html" : ""); }
  append(content, options) { return this.change("append", content, options?.html ? "html" : ""); }
  setInnerContent(content, options) { return this.change("setInnerContent", content, options?.html ? "html" : ""); }
  removeAndKeepContent() { return this.change("removeAndKeepContent"); }
  onEndTag(handler) {
    if (!this.#hasEnd) throw new TypeError(`a ${this.#name} has no end tag`);
    this.ends.push(handler);
  }
}

class EndTag extends Part {
  #name;
  constructor([name]) { super(); this.#name = name; }
  get name() { return this.#name; }
  set name(name) { this.#name = String(name); this.change("name", name); }
}

class Text extends Part {
  constructor([text, isLast]) { super(); [this.text, this.lastInTextNode] = [text, isLast !== ""]; }
}

class Comment extends Part {
  #text;
  constructor([text]) { super(); this.#text = text; }
  get text() { return this.#text; }
  set text(text) { this.#text = String(text); this.change("text", text); }
}

class Doctype extends Part {
  constructor([name, publicId, systemId]) { super(); Object.assign(this, { name, publicId: publicId || null, systemId: systemId || null }); }
}

class End extends Part {
  append(content, options) { return this.change("append", content, options?.html ? "html" : ""); }
}

const PARTS = { element: Element, endTag: EndTag, text: Text, comments: Comment, doctype: Doctype, end: End };
const OF_ELEMENTS = ["element", "comments", "text"], OF_DOCUMENT = ["doctype", "comments", "text", "end"];

export class HTMLRewriter {
  #elements = []; #documents = [];
  on(selector, handlers) { this.#elements.push([String(selector), handlers]); return this; }
  onDocument(handlers) { this.#documents.push(handlers); return this; }

  /** @param {Response} response */
  transform(response) {
    const state = getResponseState(response), body = takeBody(response);
    const headers = replaceLines(toHeaderText(state.headers), "\ncontent-length:");
    const charset = /charset="?([\w-]+)/i.exec(findHeader(headers, "content-type") ?? "")?.[1];
    return new Response(INTERNAL, { ...state, headers }, body === null ? null : rewriteStream(toStream(body), this.#open(charset)));
  }
  /** Returns a function that rewrites the next chunk; null is the end. @param {string} [charset] */
  #open(charset) {
    const selectors = this.#elements.map(([selector]) => selector);
    const rules = [...this.#elements.map(([, handlers]) => [handlers]), this.#documents];
    const callsOf = (at, kind) => rules[at].filter((one) => typeof one[kind] === "function").map((one) => (part) => one[kind](part));
    const calls = rules.map((_, at) => Object.fromEntries((selectors[at] === undefined ? OF_DOCUMENT : OF_ELEMENTS).map((kind) => [kind, callsOf(at, kind)])));
    const kinds = calls.map((of) => Object.keys(of).filter((kind) => of[kind].length > 0).join(" "));
    const rewriter = host.openRewriter(selectors, kinds, charset), awaitingEnd = new Map();
    return async (/** @type {string | null} */ html) => {
      const changes = [];
      let element, lastNumber;
      for (const [at, kind, number, ...data] of rewriter.scan(html)) {
        const handlers = kind === "endTag" ? awaitingEnd.get(number)?.ends ?? [] : calls[at][kind];
        // All handlers for an element get the same object: they see what the ones before have changed.
        const part = kind === "element" && number === lastNumber ? element : new PARTS[kind](data);
        if (kind === "element") { element = part; lastNumber = number; }
        for (const call of handlers) {
          const done = call(part);
          if (typeof done?.then === "function") await done;
        }
        if (part.ends?.length > 0) awaitingEnd.set(number, part); else awaitingEnd.delete(number);
        changes.push(part.changes.splice(0));
      }
      return rewriter.rewrite(html, changes);
    };
  }
}

/** @param {ReadableStream} input @param {(html: string | null) => Promise<Uint8Array>} rewrite */
function rewriteStream(input, rewrite) {
  const reader = input.getReader();
  let rest = new Uint8Array();
  const pull = async (/** @type {ReadableStreamDefaultController} */ controller) => {
    for (;;) {
      const { value, done } = rest.length > 0 ? { value: rest } : await reader.read();
      if (!done) rest = bytesOf(value).subarray(MAX_SLICE);
      const output = await rewrite(done ? null : base64(bytesOf(value).subarray(0, MAX_SLICE)));
      if (output.length > 0) controller.enqueue(output);
      if (done) controller.close();
      if (done || output.length > 0) return;
    }
  };
  const fail = (/** @type {unknown} */ error) => { reader.cancel(error).catch(ignore); throw error; };
  return new ReadableStream({ pull: (controller) => pull(controller).catch(fail), cancel: (reason) => reader.cancel(reason) }, { highWaterMark: 0 });
}
