// If a handler returns the promise of its only fetch, the edge sends that response to the client without a second round trip.
//
// That is safe only if nothing else waits for the promise. `await`, `then` and `Promise.all` all read its `constructor`, so a
// getter sees each of them. An async function that returns it reads `then` first, and `constructor` while the engine reports that
// the function's own promise is adopting it.

import host from "./host.js";
import { waits } from "./wait.js";

const { then } = Promise.prototype;

/** @typedef {{ ask: number, promise: Promise<unknown>, isReturned: boolean, isAdoptable: boolean }} Candidate */

/** The last fetch, unless a script waits for it. @type {Candidate | undefined} */
let candidate;
/** What the handler has returned in this task. @type {unknown} */
let result;
/** @type {unknown} */
let adopter;

/** Watching has a cost, so a function whose fetches are never forwarded is only sampled. */
const SAMPLE = 32;
let fetchesSinceForward = 0;

const watchedPrototype = Object.create(Promise.prototype, {
  then: {
    get() {
      if (candidate && candidate.promise === this) {
        if (candidate.isAdoptable || adopter !== undefined) candidate = undefined; else candidate.isAdoptable = true;
      }
      return then;
    },
    set(value) {
      candidate = undefined;
      Object.defineProperty(this, "then", { value, writable: true, configurable: true });
    },
  },
  constructor: {
    get() {
      if (candidate && candidate.promise === this) {
        const isReturn = candidate.isAdoptable && !candidate.isReturned && adopter !== undefined && adopter === result;
        if (isReturn) candidate.isReturned = true; else candidate = undefined;
      }
      return Promise;
    },
  },
});

/** `await` calls `then`, too, because the constructor is not `Promise`. */
const forwardedPrototype = Object.create(Promise.prototype, {
  constructor: { value: undefined },
  then: {
    value: (/** @type {any} */ resolve, /** @type {any} */ reject) =>
      Promise.reject(new TypeError("this response was already sent to another client")).then(resolve, reject),
  },
});

/** @param {unknown} promise */
export function trackAdoption(promise) { adopter = promise; }

/** @param {Promise<unknown>} promise @param {number} ask */
export function watchFetch(promise, ask) {
  if (++fetchesSinceForward > SAMPLE && fetchesSinceForward % SAMPLE !== 0) return;
  candidate = { ask, promise: Object.setPrototypeOf(promise, watchedPrototype), isReturned: false, isAdoptable: false };
}

/** Passes the result of a handler on. @param {unknown} returned @param {(response: any) => unknown} deliver @param {(error: unknown) => void} fail */
export function watchResult(returned, deliver, fail) {
  const direct = candidate?.promise === returned && !candidate?.isAdoptable ? candidate : undefined;
  Promise.resolve(returned).then(deliver, fail);
  if (direct) (candidate = direct).isReturned = true;
  if (candidate === undefined) return;
  result = returned;
  host.defer();
}

/** To be called at the end of the task. @param {boolean} mayForward */
export function forwardResult(mayForward) {
  if (mayForward && candidate?.isReturned && host.forward(candidate.ask)) {
    fetchesSinceForward = 0;
    waits.delete(candidate.ask);
    Object.setPrototypeOf(candidate.promise, forwardedPrototype);
  }
  candidate = result = undefined;
}
