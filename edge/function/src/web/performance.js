// `performance`, around the engine's monotonic clock.

import { EventTarget } from "./events.js";
import { checkInternal, INTERNAL, now, tagClasses } from "./webidl.js";

export class Performance extends EventTarget {
  #timeOrigin = Date.now() - now();
  /** @param {symbol} token */
  constructor(token) { super(); checkInternal(token); }
  get timeOrigin() { return this.#timeOrigin; }
  now() { return now(); }
  toJSON() { return { timeOrigin: this.#timeOrigin }; }
}
tagClasses(Performance);

export const performance = new Performance(INTERNAL);
