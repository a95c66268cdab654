// `HTMLRewriter`. For each chunk, it finds out what there are handlers for, calls them one after the other, and then makes their
// changes: so a handler may wait.

import host from "./host.js";
import { extractBody, readContent, takeBody, toStream } from "./body.js";
import { findHeader, replaceLines } from "./headers.js";
import { getResponseState, reportUnsupported, Response, toHeaderText } from "./message.js";
import { ReadableStream } from "./streams.js";
import { base64, bytesOf, TextDecoder } from "./text.js";
import { ignore, INTERNAL } from "./webidl.js";

/** Bounds the parts that are in memory at once. */
const MAX_SLICE = 16 << 10;

// The parser rejects these, too, but only after the handler has returned.
const INVALID = {
  "attribute name": /^$|[ \n\r\t\f/>=]/,
  "tag name": /^(?![a-zA-Z])|[ \n\r\t\f/>]/,
  "comment text": /^-?>|--!?>/,
};

function checkText(kind, value) {
  const text = String(value);
  if (INVALID[kind].test(text)) throw new TypeError(`${JSON.stringify(text)} is not a valid ${kind}`);
  return text;
}

/** HTML ignores the case of ASCII letters only. */
function foldCase(name) {
  const text = String(name);
  return text === text.toLowerCase() ? text : text.replace(/[A-Z]/g, (letter) => letter.toLowerCase());
}

/** The text to insert, or a stream that has it. */
function takeContent(content) {
  if (content instanceof Response) return toStream(takeBody(content) ?? "");
  return content instanceof ReadableStream ? extractBody(content)[0] : String(content).toWellFormed();
}

/** Replaces the streams among `changes` with their text. */
async function readStreams(changes) {
  for (const [at, content] of changes.entries()) {
    if (typeof content !== "string") changes[at] = new TextDecoder("utf-8", { fatal: true }).decode(await readContent(content, false));
  }
}

class Part {
  changes = null; // a list while its handlers run
  #removed = false;
  #record(...change) {
    if (this.changes === null) reportUnsupported("a change of HTML after its handler has returned"); else this.changes.push(...change);
    return this;
  }
  change(verb, one = "", other = "") { return this.#record(verb, one.toWellFormed(), other.toWellFormed()); }
  insert(verb, content, options) { return this.#record(verb, takeContent(content), options?.html ? "html" : ""); }
  markRemoved() { this.#removed = true; return this; }
  get removed() { return this.#removed; }
  before(content, options) { return this.insert("before", content, options); }
  after(content, options) { return this.insert("after", content, options); }
  replace(content, options) { return this.insert("replace", content, options).markRemoved(); }
  remove() { return this.change("remove").markRemoved(); }
}

class Element extends Part {
  #name; #hasEnd;
  #attributes = []; // pairs; of those with the same name, browsers use the first
  ends = []; // handlers for its end tag
  constructor([name, namespace, hasEnd, ...attributes]) {
    super();
    [this.#name, this.#hasEnd] = [name, hasEnd !== ""];
    this.namespaceURI = namespace;
    for (let at = 0; at < attributes.length; at += 2) this.#attributes.push([attributes[at], attributes[at + 1]]);
  }
  #findAttribute(name) {
    const folded = foldCase(name);
    return this.#attributes.find((pair) => pair[0] === folded);
  }
  get tagName() { return this.#name; }
  set tagName(name) { this.change("tagName", checkText("tag name", name)); this.#name = foldCase(name); }
  get attributes() { return this.#attributes.map((pair) => [...pair]).values(); }
  getAttribute(name) { return this.#findAttribute(name)?.[1] ?? null; }
  hasAttribute(name) { return this.#findAttribute(name) !== undefined; }
  setAttribute(name, value) {
    const pair = this.#findAttribute(checkText("attribute name", name));
    if (pair) pair[1] = String(value); else this.#attributes.push([foldCase(name), String(value)]);
    return this.change("setAttribute", String(name), String(value));
  }
  removeAttribute(name) {
    const folded = foldCase(name);
    this.#attributes = this.#attributes.filter((pair) => pair[0] !== folded);
    return this.change("removeAttribute", folded);
  }
  prepend(content, options) { return this.insert("prepend", content, options); }
  append(content, options) { return this.insert("append", content, options); }
  setInnerContent(content, options) { return this.insert("setInnerContent", content, options); }
  removeAndKeepContent() { return this.change("removeAndKeepContent").markRemoved(); }
  onEndTag(handler) {
    if (!this.#hasEnd) throw new TypeError(`a ${this.#name} has no end tag`);
    this.ends.push(handler);
  }
}

class EndTag extends Part {
  #name;
  constructor([name]) { super(); this.#name = name; }
  get name() { return this.#name; }
  set name(name) { this.change("name", String(name)); this.#name = foldCase(name); }
}

class Text extends Part {
  constructor([text, isLast]) { super(); [this.text, this.lastInTextNode] = [text, isLast !== ""]; }
}

class Comment extends Part {
  #text;
  constructor([text]) { super(); this.#text = text; }
  get text() { return this.#text; }
  set text(text) { this.#text = checkText("comment text", text); this.change("text", this.#text); }
}

class Doctype extends Part {
  constructor([name, publicId, systemId]) { super(); Object.assign(this, { name, publicId: publicId || null, systemId: systemId || null }); }
}

class End extends Part {
  append(content, options) { return this.insert("append", content, options); }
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
      let part, lastNumber;
      for (const [at, kind, number, ...data] of rewriter.scan(html)) {
        const handlers = kind === "endTag" ? awaitingEnd.get(number)?.ends ?? [] : calls[at][kind];
        // All handlers for a node get the same object: they see what the ones before have changed.
        if (number === 0 || number !== lastNumber || kind === "endTag") part = new PARTS[kind](data);
        lastNumber = number;
        const own = part.changes = [];
        for (const call of handlers) {
          const done = call(part);
          if (typeof done?.then === "function") await done;
        }
        if (part.ends?.length > 0) awaitingEnd.set(number, part); else awaitingEnd.delete(number);
        part.changes = null;
        if (own.some((value) => typeof value !== "string")) await readStreams(own);
        changes.push(own);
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
