/* global expect, failureOf */
// The smaller APIs, and loading on first use.

import { Buffer } from "node:buffer";

const isLoaded = (name) => "value" in Object.getOwnPropertyDescriptor(globalThis, name);
const wasLoaded = isLoaded("URLPattern");
const route = new URLPattern("https://*.my-shop.example/books/:id(\\d+){.:format}?");

export async function run() {
  expect("a global loads on first use", [wasLoaded, isLoaded("URLPattern")], [false, true]);
  expect("every global loads", Object.getOwnPropertyNames(globalThis).filter((name) => globalThis[name] === undefined), ["undefined"]);
  expect("platform modules are private", await failureOf(() => import("./host.js")), "TypeError");

  expect("URLPattern", route.exec("https://a.my-shop.example/books/12.json?x").pathname.groups, { id: "12", format: "json" });
  expect("no match", [route.test("https://a.my-shop.example/books/x"), route.test("no URL")], [false, false]);
  expect("an invalid pattern", await failureOf(() => new URLPattern({ pathname: "/{" })), "TypeError");
  const url = new URL("http://shop.example/?a=1");
  const { searchParams } = url;
  url.search = "a=2";
  expect("searchParams stays linked", searchParams.get("a"), "2");
  expect("encodeInto splits no character", new TextEncoder().encodeInto("aé😀", new Uint8Array(6)), { read: 2, written: 3 });

  const buffer = Buffer.concat([Buffer.from("é"), Buffer.from("_w\n", "base64"), Buffer.alloc(2)]);
  buffer.slice(3).writeInt16BE(-2);
  expect("Buffer", [buffer.toString("hex"), buffer.readUInt16LE(3), buffer.indexOf("fe", "hex"), Buffer.isBuffer(buffer.subarray(1))], ["c3a9fffffe", 0xfeff, 4, true]);
  expect("reading past the end", await failureOf(() => buffer.readUInt32LE(2)), "RangeError");
  const response = new Response(buffer.subarray(0, 2));
  buffer.fill(0);
  expect("a body copies a Buffer", await response.text(), "é");

  const { port1, port2 } = new MessageChannel();
  port1.postMessage({ buffer, file: new File([], "a") }, [buffer.buffer]);
  const { data } = await new Promise((resolve) => { port2.onmessage = resolve; });
  expect("messages are cloned and transferred", [data.buffer.length, data.file.name, buffer.length], [5, "a", 0]);

  const errors = [];
  addEventListener("error", (event) => { errors.push(event.error); event.preventDefault(); });
  const controller = new AbortController();
  AbortSignal.any([controller.signal]).onabort = () => { throw "listener"; };
  controller.abort();
  reportError("reported");
  expect("uncaught errors are events", errors, ["listener", "reported"]);
  expect("timeOrigin is wall-clock time", performance.timeOrigin > Date.UTC(2025), true);
}
