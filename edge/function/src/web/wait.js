// What scripts wait for: the edge ends each wait by its number. Timers are waits, too.

import host from "./host.js";

/** @import { Callback } from "./webidl.js" */

export const MAX_DELAY = 2 ** 31 - 1; // milliseconds

/** @type {Map<number, { resolve: Callback, reject: Callback }>} */
export const waits = new Map();

/** Ends a wait early. Returns whether it was still open. @param {number} ticket @param {number} ask */
export function withdraw(ticket, ask) {
  const isOpen = waits.delete(ask);
  if (isOpen) host.withdraw(ticket, ask);
  return isOpen;
}

/** @param {number} ticket @param {number} ask @param {AbortSignal} [signal] @returns {Promise<any[]>} */
export const wait = (ticket, ask, signal) => new Promise((resolve, reject) => {
  const abort = () => { if (withdraw(ticket, ask)) reject(signal?.reason); };
  waits.set(ask, {
    resolve(...values) { signal?.removeEventListener("abort", abort); resolve(values); },
    reject(error) { signal?.removeEventListener("abort", abort); reject(error); },
  });
  if (signal?.aborted) abort(); else signal?.addEventListener("abort", abort);
});

/** @type {(ask: number, error?: string, first?: unknown, second?: unknown, third?: unknown) => void} */
export const settle = (ask, error, first, second, third) => {
  const open = waits.get(ask);
  if (open === undefined) return;
  waits.delete(ask);
  if (error === undefined) open.resolve(first, second, third); else open.reject(new TypeError(error));
};

/**
 * Calls `run` after `delay`, or `fail` if the edge refuses. A weak wait ends with its request.
 * @param {unknown} delay @param {boolean} isWeak @param {Callback} run @param {Callback} fail
 */
export function sleep(delay, isWeak, run, fail) {
  const ticket = host.ticket(), ask = host.sleep(ticket, Math.min(Math.max(Number(delay) || 0, 0), MAX_DELAY), isWeak);
  waits.set(ask, { resolve: run, reject: fail });
  return { ticket, ask };
}
