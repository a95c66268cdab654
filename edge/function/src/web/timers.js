// setTimeout and setInterval.

import { reportTimerError, safely } from "./events.js";
import { sleep, withdraw } from "./wait.js";

/** @import { Callback } from "./webidl.js" */

/** @type {Map<number, { ticket: number, ask: number }>} */
const timers = new Map();
let lastTimer = 0;

/** @param {number} id @param {unknown} delay @param {Callback} run */
function startTimer(id, delay, run) {
  const fire = () => { timers.delete(id); safely(run); };
  timers.set(id, sleep(delay, false, fire, (error) => { timers.delete(id); reportTimerError(error); }));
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

/** @param {number} id */
export function clearTimeout(id) {
  const timer = timers.get(id);
  timers.delete(id);
  if (timer) withdraw(timer.ticket, timer.ask);
}
