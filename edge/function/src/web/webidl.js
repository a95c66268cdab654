// What the web APIs share: argument conversion as in Web IDL, promises, and loading modules on first use.

import host from "./host.js";

/** @type {Record<string, any>} */
const loaded = Object.create(null);

/**
 * The exports of a module of this directory. Not for the top level of a module: use `import` there.
 * @param {string} name
 */
export const loadModule = (name) => loaded[name] ??= host.loadModule(name);

/** The first argument of constructors that scripts may not call. */
export const INTERNAL = Symbol();

/** The method that copies an object for `structuredClone`. */
export const CLONE = Symbol();

/** Milliseconds since the engine started. */
export const now = performance.now.bind(performance);

/** @param {unknown} token */
export function checkInternal(token) {
  if (token !== INTERNAL) throw new TypeError("illegal constructor");
}

/** @param {Function[]} classes */
export function tagClasses(...classes) {
  for (const { prototype, name } of classes) Object.defineProperty(prototype, Symbol.toStringTag, { value: name, configurable: true });
}

/** @param {unknown} value @returns {boolean} */
export const isObject = (value) => (typeof value === "object" && value !== null) || typeof value === "function";

const EMPTY = Object.freeze(Object.create(null));

/** @param {any} value @returns {Record<string, any>} */
export function toDictionary(value) {
  if (value === undefined || value === null) return EMPTY;
  if (!isObject(value)) throw new TypeError("the options must be an object");
  return value;
}

/** @typedef {(...values: any[]) => any} Callback */

/** @param {any} object @param {string} name @returns {Callback | undefined} */
export function bindMethod(object, name) {
  const method = object[name];
  if (method === undefined) return undefined;
  if (typeof method !== "function") throw new TypeError(`${name} must be a function`);
  return (...values) => Reflect.apply(method, object, values);
}

/** @param {any} value @param {string} name */
export function toUnsigned(value, name, max = Number.MAX_SAFE_INTEGER) {
  const number = Math.trunc(+value);
  if (!(number >= 0 && number <= max)) throw new TypeError(`${name} must be a number from 0 to ${max}`);
  return number;
}

export function ignore() {}

/** @type {(promise: Promise<any>, fulfilled?: Callback, rejected?: Callback) => Promise<any>} */
export const react = Function.prototype.call.bind(Promise.prototype.then);

/** @param {unknown} value */
export const toPromise = (value) => new Promise((resolve) => resolve(value));

/** Calls `run`, and turns an exception into a rejection. @param {Callback | undefined} run @param {unknown[]} values */
export function attempt(run, ...values) {
  try { return Promise.resolve(run?.(...values)); } catch (error) { return Promise.reject(error); }
}

/** A promise such as `reader.closed`: its rejection is never reported as unhandled, and replaces an earlier result. */
export class StatusPromise {
  /** @type {PromiseWithResolvers<void>} */
  #current = Promise.withResolvers();
  #isPending = true;
  get promise() { return this.#current.promise; }
  resolve() { this.#isPending = false; this.#current.resolve(); }
  /** @param {unknown} reason */
  reject(reason) {
    if (!this.#isPending) this.#current = Promise.withResolvers();
    this.#isPending = false;
    react(this.promise, undefined, ignore);
    this.#current.reject(reason);
  }
}
