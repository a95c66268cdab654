/* global expect, failureOf, bytes */
// Streams and compression.

// A timer fires only when no promise job is left.
const settle = () => new Promise((resolve) => setTimeout(resolve, 0));
const collect = async (stream) => new Blob(await Array.fromAsync(stream));
const decompress = (format, ...parts) => new Blob(parts).stream().pipeThrough(new DecompressionStream(format));

export async function run() {
  let pulls = 0;
  new ReadableStream({ pull() { pulls++; } }).getReader().read();
  await settle();
  expect("a source without data is not polled", pulls, 1);

  let [produced, reason] = [0];
  const endless = new ReadableStream({ pull: (controller) => controller.enqueue(produced++), cancel(why) { reason = why; } });
  const piped = endless.pipeThrough(new TransformStream());
  await settle();
  expect("a pipe waits for its reader", produced, 2);
  await piped.cancel("enough");
  await settle();
  expect("cancelling reaches the source", reason, "enough");

  for (const [strategy, reads, want] of [[undefined, false, 16], [{ highWaterMark: 0 }, false, 0], [undefined, true, 1]]) {
    const { readable, writable } = new TransformStream({}, undefined, strategy);
    const writer = writable.getWriter();
    let written = 0;
    if (reads) readable.getReader().read();
    for (let n = 0; n < 20; n++) writer.write(new Uint8Array(65_536)).then(() => written++);
    await settle();
    expect("only 1 MiB before the first read does not wait", written, want);
  }

  const [one, other] = new Blob(["abcde"]).stream().tee();
  const { value } = await one.getReader({ mode: "byob" }).read(new Uint8Array(2));
  expect("BYOB reads fill the view", [...value], [97, 98]);
  value.fill(0);
  expect("branches have their own bytes", await (await collect(other)).text(), "abcde");
  expect("a signal ends a pipe", await failureOf(() => new ReadableStream().pipeTo(new WritableStream(), { signal: AbortSignal.abort() })), "AbortError");

  const halves = ReadableStream.from(["\ud83d", "\ude00"]).pipeThrough(new TextEncoderStream());
  expect("a surrogate pair spans chunks", await (await collect(halves)).text(), "😀");
  const japanese = ReadableStream.from([Uint8Array.of(0x82), Uint8Array.of(0xa0)]).pipeThrough(new TextDecoderStream("shift_jis"));
  expect("a character spans chunks", await Array.fromAsync(japanese), ["あ"]);

  const hello = Uint8Array.fromHex("1f8b0800000000000003cb48cdc9c9070086a6103605000000");
  expect("gzip's own output", await (await collect(decompress("gzip", hello))).text(), "hello");
  for (const parts of [[hello.slice(0, -1)], [hello, "x"], [hello.with(18, 0)], []]) {
    expect("damaged input fails", await failureOf(() => collect(decompress("gzip", ...parts))), "TypeError");
  }
  const text = crypto.getRandomValues(new Uint8Array(65_536)).toHex();
  for (const format of ["gzip", "deflate", "deflate-raw"]) {
    const packed = await collect(ReadableStream.from([bytes(text)]).pipeThrough(new CompressionStream(format)));
    expect(format, [packed.size < text.length, await (await collect(decompress(format, packed))).text() === text], [true, true]);
  }

  // 128 MiB in one chunk, which is more than the memory limit.
  const block = Uint8Array.fromHex(`ecc13101000000c2a0f54f6d085fa${"00".repeat(1016)}03e030000ffff`);
  const large = ReadableStream.from([await new Blob(Array(128).fill(block)).bytes()]).pipeThrough(new DecompressionStream("deflate-raw")).getReader();
  await large.read();
  await settle();
  expect("decompression waits for its reader", (await large.read()).value.length, 65_536);
  await large.cancel();
}
