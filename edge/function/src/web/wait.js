// What scripts wait for: the edge ends each wait by its number. Timers are waits, too.

import host from "./host.js";
import { reportError } from "./events.js";
import { ignore } from "./webidl.js";

/** @import { Callback } from "./webidl.js" */

export const MAX_DELAY = 2 ** 31 - 1; // milliseconds

/** @type {Map<number, { resolve: Callback, reject: Callback }>} */
export const waits = new Map();
/** @type {Map<number, { ticket: number, ask: number }>} */
const timers = new Map();
let lastTimer = 0;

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

/** For errors that no caller can catch. @param {Callback} run */
export function safely(run) {
  try { run(); } catch (error) { reportError(error); }
}

/** @param {number} id @param {unknown} delay @param {Callback} run */
function startTimer(id, delay, run, isWeak = false) {
  const ticket = host.ticket(), ask = host.sleep(ticket, Math.min(Math.max(Number(delay) || 0, 0), MAX_DELAY), isWeak);
  timers.set(id, { ticket, ask });
  waits.set(ask, {
    resolve() { timers.delete(id); safely(run); },
    reject(error) { timers.delete(id); (error.message.includes("timed out") ? ignore : reportError)(error); },
  });
  return id;
}

/** @param {Callback} run @param {unknown} [delay] @param {unknown[]} values */
export function setTimeout(run, delay, ...values) {
  return startTimer(++lastTimer, delay, () => run(...values));
}

/** @param {Callback} run @param {unknown} [delay] @param {unknown[]} values */
export function setInterval(run, delay, ...values) {
  const id = ++lastTimer;
  const repeat = () => { startTimer(id, Math.max(Number(delay) || 0, 1), repeat); run(...values); };
  return startTimer(id, delay, repeat);
}

/** A timer that ends with its request. @param {Callback} run @param {number} delay */
export function setWeakTimeout(run, delay) { startTimer(++lastTimer, delay, run, true); }

/** @param {number} id */
export function clearTimeout(id) {
  const timer = timers.get(id);
  timers.delete(id);
  if (timer) withdraw(timer.ticket, timer.ask);
}
