// Runs the code after an `await` or in a `then` as the request that waited, also if another request settles the promise.
//
// `fetch`, timers and the Cache API act for the request whose task is running, with its address and credentials. So a callback that
// becomes due in another request's task is held back, and the edge starts a task of the right request for it.

import host from "./host.js";

const Native = Promise, { then } = Native.prototype;

/** The callbacks that are held back, by their request. @type {Map<number, PromiseWithResolvers<void>>} */
const held = new Map();

/** Like `Promise.withResolvers`, without the cost of the proxy below. @type {() => PromiseWithResolvers<any>} */
export const createResolvers = Native.withResolvers.bind(Native);

/** Resolves in a task of that request. @param {number} ticket */
function waitForTask(ticket) {
  let open = held.get(ticket);
  if (open === undefined) {
    held.set(ticket, open = createResolvers());
    host.resume(ticket);
  }
  return open.promise;
}

/** Begins the task that `waitForTask` has requested. @param {number} ticket */
export function resume(ticket) {
  held.get(ticket)?.resolve();
  held.delete(ticket);
}

/** @param {number} ticket @param {any} callback */
function bindToRequest(ticket, callback) {
  // While the module loads, there is no request.
  if (ticket === 0 || typeof callback !== "function") return callback;
  return (/** @type {unknown} */ value) => (host.ticket() === ticket ? callback(value) : then.call(waitForTask(ticket), () => callback(value)));
}

Object.assign(Native.prototype, {
  /** @param {unknown} fulfilled @param {unknown} rejected */
  then(fulfilled, rejected) {
    const ticket = host.ticket();
    return then.call(this, bindToRequest(ticket, fulfilled), bindToRequest(ticket, rejected));
  },
});

// `await` calls `then` only if the promise's constructor is not the engine's own. The engine still creates the derived promises.
const Public = globalThis.Promise = Native.prototype.constructor = new Proxy(Native, {});
Object.defineProperty(Native, Symbol.species, { get() { return this === Public ? Native : this; } });
