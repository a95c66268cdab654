// `MessageChannel`. Messages arrive through timers, so only during a request.

import { structuredClone } from "./clone.js";
import { defineHandler, dispatch, EventTarget, MessageEvent } from "./events.js";
import { setTimeout } from "./timers.js";
import { checkInternal, INTERNAL, tagClasses } from "./webidl.js";

export class MessagePort extends EventTarget {
  /** @type {MessagePort | undefined} */
  #peer;
  /** @type {unknown[]} */
  #inbox = [];
  #isStarted = false;

  /** @param {symbol} token @param {MessagePort} [peer] */
  constructor(token, peer) {
    super();
    checkInternal(token);
    this.#peer = peer;
    if (peer) peer.#peer = this;
  }
  /** @param {unknown} message @param {any} options */
  postMessage(message, options = undefined) {
    const data = structuredClone(message, options?.[Symbol.iterator] ? { transfer: options } : options);
    if (!this.#peer) return;
    this.#peer.#inbox.push(data);
    if (this.#peer.#isStarted) this.#peer.#schedule();
  }
  start() {
    if (!this.#isStarted && this.#inbox.length > 0) this.#schedule();
    this.#isStarted = true;
  }
  close() {
    if (this.#peer) this.#peer.#peer = undefined;
    this.#peer = undefined;
    this.#inbox = [];
  }
  // A timer ends with its request, so each one also delivers what earlier ones left.
  #schedule() {
    const last = this.#inbox.length;
    setTimeout(() => {
      for (let left = last; left > 0 && this.#inbox.length > 0; left--) dispatch(this, new MessageEvent("message", { data: this.#inbox.shift() }));
    }, 0);
  }
}
defineHandler(MessagePort.prototype, "message", (port) => port.start());
defineHandler(MessagePort.prototype, "messageerror");

export class MessageChannel {
  #port1 = new MessagePort(INTERNAL);
  #port2 = new MessagePort(INTERNAL, this.#port1);
  get port1() { return this.#port1; }
  get port2() { return this.#port2; }
}

tagClasses(MessageChannel, MessagePort);
