// Installs the globals that are not about HTTP or timers. A module is compiled when one of its globals is first used.

import { defineHandler, EventTarget } from "./events.js";
import { loadModule } from "./webidl.js";

const EXPORTS = {
  "blob.js": ["Blob", "File", "FormData"],
  "byte-streams.js": ["ReadableByteStreamController", "ReadableStreamBYOBReader", "ReadableStreamBYOBRequest"],
  "channel.js": ["MessageChannel", "MessagePort"],
  "clone.js": ["structuredClone"],
  "compression.js": ["CompressionStream", "DecompressionStream"],
  "console.js": ["console"],
  "crypto.js": ["crypto", "Crypto"],
  "events.js": [
    "AbortController", "AbortSignal", "CustomEvent", "ErrorEvent", "Event", "EventTarget", "MessageEvent", "PromiseRejectionEvent",
    "reportError",
  ],
  "performance.js": ["performance", "Performance"],
  "streams.js": ["ReadableStream", "ReadableStreamDefaultController", "ReadableStreamDefaultReader"],
  "subtle.js": ["CryptoKey", "SubtleCrypto"],
  "text.js": ["TextDecoder", "TextEncoder"],
  "transform.js": ["TextDecoderStream", "TextEncoderStream", "TransformStream", "TransformStreamDefaultController"],
  "url-pattern.js": ["URLPattern"],
  "url.js": ["URL", "URLSearchParams"],
  "writable.js": [
    "ByteLengthQueuingStrategy", "CountQueuingStrategy", "WritableStream", "WritableStreamDefaultController",
    "WritableStreamDefaultWriter",
  ],
};

/** @param {string} name @param {unknown} value */
function defineGlobal(name, value) {
  Reflect.defineProperty(globalThis, name, { value, writable: true, configurable: true });
  return value;
}

for (const [file, names] of Object.entries(EXPORTS)) {
  for (const name of names) {
    Object.defineProperty(globalThis, name, {
      configurable: true,
      get: () => defineGlobal(name, loadModule(file)[name]),
      set: (value) => { defineGlobal(name, value); },
    });
  }
}

defineGlobal("self", globalThis);
defineGlobal("navigator", Object.freeze({ userAgent: "Meridian" }));
for (const name of ["addEventListener", "removeEventListener", "dispatchEvent"]) defineGlobal(name, Reflect.get(EventTarget.prototype, name));
for (const type of ["error", "unhandledrejection"]) defineHandler(globalThis, type);
