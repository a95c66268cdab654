// Events, abort signals, and the reporting of errors that no caller can catch. There is no tree, so nothing bubbles.

import host from "./host.js";
import { shown } from "./console.js";
import { sleep } from "./wait.js";
import { isObject, now, tagClasses, toDictionary, toUnsigned } from "./webidl.js";

const PHASES = { NONE: 0, CAPTURING_PHASE: 1, AT_TARGET: 2, BUBBLING_PHASE: 3 };

let stateOf;

export class Event {
  #state;
  static { stateOf = (event) => event.#state; }
  constructor(type, options = undefined) {
    if (arguments.length === 0) throw new TypeError("an event needs a type");
    const { bubbles, cancelable, composed } = toDictionary(options);
    this.#state = { type: `${type}`, bubbles, cancelable, composed, target: null, currentTarget: null, timeStamp: now() };
  }
  get type() { return this.#state.type; }
  get target() { return this.#state.target; }
  get srcElement() { return this.#state.target; }
  get currentTarget() { return this.#state.currentTarget; }
  get eventPhase() { return this.#state.currentTarget ? PHASES.AT_TARGET : PHASES.NONE; }
  get timeStamp() { return this.#state.timeStamp; }
  get bubbles() { return Boolean(this.#state.bubbles); }
  get cancelable() { return Boolean(this.#state.cancelable); }
  get composed() { return Boolean(this.#state.composed); }
  get isTrusted() { return Boolean(this.#state.isTrusted); }
  get defaultPrevented() { return Boolean(this.#state.isPrevented); }
  get returnValue() { return !this.#state.isPrevented; }
  set returnValue(value) { if (!value) this.preventDefault(); }
  get cancelBubble() { return Boolean(this.#state.cancelBubble); }
  set cancelBubble(value) { if (value) this.stopPropagation(); }
  composedPath() { return this.currentTarget ? [this.currentTarget] : []; }
  preventDefault() { if (this.cancelable && !this.#state.isPassive) this.#state.isPrevented = true; }
  stopPropagation() { this.#state.cancelBubble = true; }
  stopImmediatePropagation() { this.#state.cancelBubble = this.#state.isStopped = true; }
}
Object.assign(Event, PHASES);
Object.assign(Event.prototype, PHASES);

/// A subclass of `Event` that takes these properties from its options.
function defineEvent(name, defaults) {
  return Object.defineProperty(class extends Event {
    constructor(...values) {
      super(...values);
      for (const key in defaults) this[key] = values[1]?.[key] === undefined ? defaults[key] : values[1][key];
    }
  }, "name", { value: name });
}

export const CustomEvent = defineEvent("CustomEvent", { detail: null });
export const ErrorEvent = defineEvent("ErrorEvent", { message: "", filename: "", lineno: 0, colno: 0, error: undefined });
export const MessageEvent = defineEvent("MessageEvent", { data: null, origin: "", lastEventId: "", source: null, ports: Object.freeze([]) });
export const PromiseRejectionEvent = defineEvent("PromiseRejectionEvent", { promise: undefined, reason: undefined });

const toListenerOptions = (options) => (isObject(options) ? options : { capture: options });
const globalListeners = [];
let listenersOf;

// The methods are globals too, where `this` is undefined or the global object.
export class EventTarget {
  #listeners = [];
  static { listenersOf = (target) => ((target ?? globalThis) === globalThis ? globalListeners : target.#listeners); }
  addEventListener(type, callback, options = undefined) {
    const { capture, once, passive, signal } = toListenerOptions(options);
    if (signal !== undefined && !(signal instanceof AbortSignal)) throw new TypeError("signal must be an AbortSignal");
    if (!callback || signal?.aborted || findListener(this, type, callback, capture)) return;
    const listener = { type: `${type}`, callback, capture: Boolean(capture), once, passive };
    if (signal) listener.unwatch = watchSignal(signal, () => removeListener(this, listener));
    listenersOf(this).push(listener);
  }
  removeEventListener(type, callback, options = undefined) {
    removeListener(this, findListener(this, type, callback, toListenerOptions(options).capture));
  }
  dispatchEvent(event) { return dispatch(this ?? globalThis, event, false); }
}

const findListener = (target, type, callback, capture) =>
  listenersOf(target).find((one) => one.callback === callback && one.type === `${type}` && one.capture === Boolean(capture));

function removeListener(target, listener) {
  if (!listener) return;
  listener.isRemoved = true;
  listener.unwatch?.();
  listenersOf(target).splice(listenersOf(target).indexOf(listener), 1);
}

export const hasGlobalListener = (type) => globalListeners.some((one) => one.type === type);

/// Returns false if a listener called `preventDefault()`. `run` makes each call, and decides what an exception does.
export function dispatch(target, event, isTrusted = true, run = safely) {
  const state = stateOf(event);
  if (state.currentTarget) throw new DOMException("this event is being dispatched", "InvalidStateError");
  Object.assign(state, { target, currentTarget: target, isTrusted });
  for (const listener of listenersOf(target).filter(({ type }) => type === state.type).sort((one, other) => other.capture - one.capture)) {
    if (listener.isRemoved || state.isStopped) continue;
    if (listener.once) removeListener(target, listener);
    const { callback } = listener;
    state.isPassive = listener.passive;
    run(() => (typeof callback === "function" ? callback.call(target, event) : callback.handleEvent(event)));
  }
  Object.assign(state, { currentTarget: null, isPassive: false, isStopped: false, cancelBubble: false });
  return !state.isPrevented;
}

/// Defines a property such as `onabort`. `assigned` is called with the target when it gets a handler.
export function defineHandler(object, type, assigned = (_target) => {}) {
  const find = (target) => listenersOf(target).find((one) => one.handler && one.type === type);
  function callback(event) {
    const isGlobalError = this === globalThis && event instanceof ErrorEvent;
    const values = isGlobalError ? [event.message, event.filename, event.lineno, event.colno, event.error] : [event];
    if (find(this).handler.apply(this, values) === isGlobalError) event.preventDefault();
  }
  Object.defineProperty(object, `on${type}`, {
    configurable: true,
    get() { return find(this)?.handler ?? null; },
    set(handler) {
      const listener = find(this);
      if (typeof handler !== "function") return removeListener(this, listener);
      if (listener) listener.handler = handler; else listenersOf(this).push({ type, callback, capture: false, handler });
      assigned(this);
    },
  });
}

let isReporting = false; // an error in a listener for errors is only logged

/// Dispatches `error` on the global object, and logs the error unless a listener prevents it.
export function reportError(error) {
  const message = shown(error);
  if (!isReporting) {
    isReporting = true;
    try {
      if (!dispatch(globalThis, new ErrorEvent("error", { cancelable: true, error, message: message.split("\n")[0] }))) return;
    } finally { isReporting = false; }
  }
  host.log(3, `uncaught: ${message}`);
}

/// The same with `unhandledrejection`.
export function reportRejection(promise, reason) {
  const event = new PromiseRejectionEvent("unhandledrejection", { cancelable: true, promise, reason });
  if (dispatch(globalThis, event)) host.log(3, `unhandled rejection: ${shown(reason)}`);
}

/** For errors that no caller can catch. @param {() => unknown} run */
export function safely(run) {
  try { run(); } catch (error) { reportError(error); }
}

/** The timer of a request that has ended is dropped silently. @param {Error} error */
export function reportTimerError(error) {
  if (!error.message.includes("timed out")) reportError(error);
}

let abort;
/** @type {(signal: AbortSignal, run: () => void) => () => void} Calls `run` on abort, before the listeners. The result undoes that. */
export let watchSignal;

export class AbortSignal extends EventTarget {
  #aborted = false; #reason; #watchers; #sources; #dependents;
  static {
    abort = (source, reason = new DOMException("this was aborted", "AbortError")) => {
      const signals = [source, ...source.#dependents ?? []].filter((signal) => !signal.#aborted);
      for (const signal of signals) {
        signal.#aborted = true;
        signal.#reason = reason;
        signal.#sources?.forEach((other) => other.#dependents.delete(signal));
      }
      for (const signal of signals) {
        signal.#watchers?.forEach((run) => run());
        dispatch(signal, new Event("abort"));
      }
    };
    watchSignal = (signal, run) => {
      (signal.#watchers ??= new Set()).add(run);
      return () => signal.#watchers.delete(run);
    };
  }
  static abort(reason) { const signal = new AbortSignal(); abort(signal, reason); return signal; }
  static timeout(time) {
    const signal = new AbortSignal();
    const expire = () => abort(signal, new DOMException(`this took more than ${time} ms`, "TimeoutError"));
    sleep(toUnsigned(time, "the timeout"), true, () => safely(expire), reportTimerError);
    return signal;
  }
  static any([...signals]) {
    const aborted = signals.find((one) => one.#aborted);
    if (aborted) return AbortSignal.abort(aborted.#reason);
    const signal = new AbortSignal();
    signal.#sources = signals.flatMap((one) => one.#sources ?? one);
    for (const source of signal.#sources) (source.#dependents ??= new Set()).add(signal);
    return signal;
  }
  get aborted() { return this.#aborted; }
  get reason() { return this.#reason; }
  throwIfAborted() { if (this.#aborted) throw this.#reason; }
}
defineHandler(AbortSignal.prototype, "abort");

export class AbortController {
  #signal = new AbortSignal();
  get signal() { return this.#signal; }
  abort(reason) { abort(this.#signal, reason); }
}

tagClasses(Event, CustomEvent, ErrorEvent, MessageEvent, PromiseRejectionEvent, EventTarget, AbortSignal, AbortController);
