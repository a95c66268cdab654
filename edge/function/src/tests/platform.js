// Checks the web platform from within: each row has a claim, what is there, and what should be.

const bytes = (text) => new TextEncoder().encode(text);
const hex = (data) => new Uint8Array(data).toHex();
const thrown = (run) => { try { run(); return "nothing"; } catch (error) { return error.name; } };
const rejected = async (promise) => { try { await promise; return "nothing"; } catch (error) { return error.name; } };
const all = async (stream) => { const parts = []; for await (const part of stream) parts.push(part); return parts; };
const named = { name: "HMAC", hash: "SHA-256" };

async function* rows(request) {
  yield ["the request", [request.method, request.url, request.headers.get("X-B"), request.cf.country], ["POST", "http://shop.example/form?x=1", "2", "NL"]];
  yield ["a clone is read on its own", [await request.clone().text(), await request.json(), request.bodyUsed], ['{"text":"é"}', { text: "é" }, true]];

  const headers = new Headers([["B", "2"], ["a", " 1 "], ["b", "3"], ["set-cookie", "x"], ["set-cookie", "y"]]);
  yield ["headers are sorted and joined", [...headers], [["a", "1"], ["b", "2, 3"], ["set-cookie", "x"], ["set-cookie", "y"]]];
  headers.set("b", "4"); headers.delete("A");
  yield ["headers change", [headers.get("b"), headers.get("a"), headers.has("B"), headers.getSetCookie()], ["4", null, true, ["x", "y"]]];
  yield ["headers are checked", [thrown(() => headers.set("a b", "")), thrown(() => headers.set("a", "b\nc")), thrown(() => headers.set("a", "€"))], ["TypeError", "TypeError", "TypeError"]];

  const url = new URL("../b?x=1&y=%20#z", "https://user@shop.example:8443/a/c/d");
  yield ["the parts of a URL", [url.href, url.origin, url.host, url.port, url.username, url.hash], ["https://user@shop.example:8443/a/b?x=1&y=%20#z", "https://shop.example:8443", "shop.example:8443", "8443", "user", "#z"]];
  url.searchParams.append("z", "a&b"); url.searchParams.delete("x"); url.port = ""; url.hash = "";
  yield ["they change each other", url.href, "https://user@shop.example/a/b?y=+&z=a%26b"];
  url.search = "?q=1";
  yield ["parameters follow the URL", url.searchParams.get("q"), "1"];
  yield ["names of hosts are encoded", new URL("http://Bücher.example/ü").href, "http://xn--bcher-kva.example/%C3%BC"];
  yield ["not all is a URL", [URL.canParse("/a"), URL.parse("/a"), thrown(() => new URL("/a"))], [false, null, "TypeError"]];
  const query = new URLSearchParams({ b: 1, a: "ü" });
  query.append("b", "2"); query.set("b", "3"); query.sort();
  yield ["parameters", [String(query), query.size, [...query.keys()]], ["a=%C3%BC&b=3", 2, ["a", "b"]]];

  yield ["text has bytes", [[...bytes("é€")], new TextDecoder().decode(bytes("é€"))], [[195, 169, 226, 130, 172], "é€"]];
  const decoder = new TextDecoder();
  yield ["text comes in pieces", decoder.decode(bytes("é").slice(0, 1), { stream: true }) + decoder.decode(bytes("é").slice(1)), "é"];
  yield ["other encodings", [new TextDecoder("latin1").decode(new Uint8Array([233])), new TextDecoder("latin1").encoding], ["é", "windows-1252"]];
  yield ["broken text", [new TextDecoder().decode(new Uint8Array([255])), thrown(() => new TextDecoder("utf-8", { fatal: true }).decode(new Uint8Array([255])))], ["\ufffd", "TypeError"]];
  yield ["base64", [btoa("hello"), atob("aGVsbG8="), thrown(() => atob("*"))], ["aGVsbG8=", "hello", "InvalidCharacterError"]];

  yield ["SHA-256", hex(await crypto.subtle.digest("SHA-256", bytes("abc"))), "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad"];
  yield ["SHA-1", hex(await crypto.subtle.digest({ name: "sha-1" }, bytes("abc"))), "a9993e364706816aba3e25717850c26c9cd0d89d"];
  const key = await crypto.subtle.importKey("raw", bytes("Jefe"), named, true, ["sign", "verify"]);
  const mac = await crypto.subtle.sign("HMAC", key, bytes("what do ya want for nothing?"));
  yield ["HMAC, as in RFC 4231", hex(mac), "5bdcc146bf60754e6a042426089575c75a003f089d2739839dec58b964ec3843"];
  yield ["HMAC is checked", [await crypto.subtle.verify("HMAC", key, mac, bytes("what do ya want for nothing?")), await crypto.subtle.verify("HMAC", key, mac, bytes("else"))], [true, false]];
  yield ["keys have a purpose", await rejected(crypto.subtle.sign("HMAC", await crypto.subtle.importKey("raw", bytes("a"), named, false, ["verify"]), bytes(""))), "InvalidAccessError"];
  yield ["keys are exported if they may", (await crypto.subtle.exportKey("jwk", key)).k, "SmVmZQ"];
  yield ["what is missing is named", await rejected(crypto.subtle.encrypt({ name: "ChaCha20" }, key, bytes(""))), "NotSupportedError"];
  const token = "eyJhbGciOiJFUzI1NiJ9.eyJpc3MiOiJqb2UiLA0KICJleHAiOjEzMDA4MTkzODAsDQogImh0dHA6Ly9leGFtcGxlLmNvbS9pc19yb290Ijp0cnVlfQ";
  const ecdsa = { name: "ECDSA", namedCurve: "P-256" };
  const jwk = { kty: "EC", crv: "P-256", x: "f83OJ3D2xF1Bg8vub9tLe1gHMzV76e8Tus9uPHvRVEU", y: "x_FEzRu9m36HLN_tue659LNpXW6pCyStikYjKIWI5a0" };
  const signature = Uint8Array.fromBase64("DtEhU3ljbEg8L38VWAfUAqOyKAM6-Xx-F4GawxaepmXFCgfTjDxw5djxLa8ISlSApmWQxfKTUJqPP3-Kg6NU1Q", { alphabet: "base64url" });
  const es256 = await crypto.subtle.importKey("jwk", jwk, ecdsa, false, ["verify"]);
  const checked = (text) => crypto.subtle.verify({ name: "ECDSA", hash: "SHA-256" }, es256, signature, bytes(text));
  yield ["a token, as in RFC 7515", [await checked(token), await checked(`${token}x`)], [true, false]];
  yield ["random numbers", [/^[0-9a-f]{8}-[0-9a-f]{4}-4[0-9a-f]{3}-[89ab][0-9a-f]{3}-[0-9a-f]{12}$/.test(crypto.randomUUID()), new Set(crypto.getRandomValues(new Uint8Array(64))).size > 8], [true, true]];

  const there = await fetch("http://shop.example/moved");
  yield ["redirects are followed", [there.status, there.redirected, there.url, there.headers.get("x-a"), there.headers.getSetCookie()], [200, true, "http://shop.example/there", "1, 2", ["a=1", "b=2"]]];
  yield ["responses are read once", [await there.text(), await rejected(there.text()), thrown(() => there.clone())], ["there, é", "TypeError", "TypeError"]];
  const manual = await fetch("http://shop.example/moved", { redirect: "manual" });
  yield ["unless one asks not to", [manual.status, manual.headers.get("location")], [302, "/there"]];
  const none = await fetch("http://shop.example/none");
  yield ["responses without a body", [none.body, await none.text()], [null, ""]];
  yield ["other hosts", await rejected(fetch("http://elsewhere.example/")), "TypeError"];
  yield ["aborted", await rejected(fetch("http://shop.example/there", { signal: AbortSignal.abort() })), "AbortError"];
  yield ["bodies are no strings", [await new Response(bytes("ab")).text(), await new Response(new Blob(["a", bytes("b")])).text(), [...await new Response("é").bytes()]], ["ab", "ab", [195, 169]]];
  yield ["responses are checked", [thrown(() => new Response("", { status: 99 })), thrown(() => new Response("a", { status: 204 })), thrown(() => new Request("http://a/", { body: "a" }))], ["RangeError", "TypeError", "TypeError"]];
  const json = Response.json({ a: 1 }, { status: 201, headers: { "x-a": "b" } });
  yield ["JSON", [json.status, json.ok, json.headers.get("content-type"), json.headers.get("x-a"), await json.json()], [201, true, "application/json", "b", { a: 1 }]];
  const post = new Request("http://a/", { method: "post", body: new URLSearchParams("a=b") });
  yield ["forms have a type", [post.method, post.headers.get("content-type"), (await post.formData()).get("a")], ["POST", "application/x-www-form-urlencoded;charset=UTF-8", "b"]];
  const form = new FormData();
  form.append("text", "é\r\nb"); form.append("file", new File([new Uint8Array([0, 255, 13, 10])], "a.bin", { type: "x/y" }));
  const sent = await new Response(form).formData();
  const file = sent.get("file");
  yield ["forms with files", [sent.get("text"), file.name, file.type, [...await file.bytes()]], ["é\r\nb", "a.bin", "x/y", [0, 255, 13, 10]]];

  const upper = new TransformStream({ transform: (text, controller) => controller.enqueue(text.toUpperCase()), flush: (controller) => controller.enqueue("!") });
  const source = new Response("abc").body.pipeThrough(new TextDecoderStream()).pipeThrough(upper);
  yield ["streams change bodies", await new Response(source.pipeThrough(new TextEncoderStream())).text(), "ABC!"];
  let count = 0;
  const counting = new ReadableStream({ pull(controller) { if (count++ < 3) controller.enqueue(count); else controller.close(); } });
  const [one, other] = counting.tee();
  yield ["streams have branches", [await all(one), await all(other), counting.locked], [[1, 2, 3], [1, 2, 3], true]];
  const { readable, writable } = new TransformStream();
  const writer = writable.getWriter();
  writer.write(bytes("a")); writer.write(bytes("b")); writer.close();
  yield ["streams are written", await new Response(readable).text(), "ab"];
  const broken = new ReadableStream({ start(controller) { controller.error(new RangeError("no")); } });
  yield ["streams fail", [await rejected(broken.getReader().read()), await rejected(new Response(new ReadableStream({ start(c) { c.enqueue("text"); c.close(); } })).text())], ["RangeError", "TypeError"]];
  yield ["streams of anything", await all(ReadableStream.from([1, 2])), [1, 2]];

  const copy = structuredClone({ date: new Date(0), map: new Map([[1, new Set([2])]]), bytes: new Uint8Array([3]), list: [undefined, null] });
  yield ["clones", [copy.date.getTime(), [...copy.map.get(1)], copy.bytes[0], copy.list.length, thrown(() => structuredClone({ a() {} }))], [0, [2], 3, 2, "DataCloneError"]];
  const order = [];
  await new Promise((done) => {
    const never = setTimeout(() => order.push("never"), 1);
    clearTimeout(never);
    const again = setInterval(() => { order.push("again"); if (order.length > 3) { clearInterval(again); done(); } }, 1);
    setTimeout((word) => order.push(word), 0, "timer");
    queueMicrotask(() => order.push("job"));
    order.push("now");
  });
  yield ["timers", [order[0], order[1], order.includes("timer"), order.includes("never")], ["now", "job", true, false]];
  const target = new EventTarget();
  let heard = 0;
  target.addEventListener("a", () => heard++, { once: true });
  target.dispatchEvent(new Event("a")); target.dispatchEvent(new Event("a"));
  yield ["events", heard, 1];
  yield ["time is over", await rejected(new Promise((_, reject) => { const signal = AbortSignal.timeout(1); signal.onabort = () => reject(signal.reason); })), "TimeoutError"];
  yield ["nothing else is global", [typeof host, typeof process, typeof require, performance.now() > 0], ["undefined", "undefined", "undefined", true]];
}

export default {
  async fetch(request) {
    const wrong = [];
    for await (const [claim, got, want] of rows(request)) {
      if (JSON.stringify(got) !== JSON.stringify(want)) wrong.push(`${claim}: ${JSON.stringify(got)}, not ${JSON.stringify(want)}`);
    }
    return new Response(wrong.join("\n"));
  },
};
