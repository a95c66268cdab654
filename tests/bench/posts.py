#!/usr/bin/env python3
"""Sends POSTs through an edge to Node.js and gunicorn, over a link with a round trip of 100 ms.

    tests/bench/posts.py PROGRAM races [--posts 10000] [--sites 10] [--always-reuse]
    tests/bench/posts.py PROGRAM latency [--seconds 120]

`races` posts at random intervals around the origins' keep-alive timeouts, and fails unless each POST succeeds and
arrives once. With `--always-reuse` it must fail. `latency` prints the time of a GET and a POST after a pause, over TLS.
Needs node, gunicorn and openssl, and a machine that is not busy: the link is a relay, whose stalls add to its delay.
"""

import argparse
import asyncio
import collections
import contextlib
import dataclasses
import functools
import itertools
import pathlib
import random
import re
import resource
import statistics
import subprocess
import sys
import tempfile
import time

from servers import Certificate, free_port, is_listening, wait_until

ROUND_TRIP = 0.1
PAUSES = [0.2, 2, 6, 20]
# Both origins respond with the number of times that they have received the path.
NODE = """
const [kind, seconds, port, tls] = process.argv.slice(2), fs = require('fs'), seen = new Map()
const options = tls ? { key: fs.readFileSync('own.key'), cert: fs.readFileSync('own.pem') } : {}
function respond(request, response) {
  seen.set(request.url, (seen.get(request.url) ?? 0) + 1)
  if (kind === 'node-silent') response.setHeader('Connection', 'keep-alive') // omits Keep-Alive
  response.setHeader('Cache-Control', 'no-store')
  response.setHeader('Content-Length', 1)
  request.resume().on('end', () => response.end(String(seen.get(request.url))))
}
const server = kind === 'node-h2' ? require('http2').createSecureServer(options, respond)
  : require(tls ? 'https' : 'http').createServer(options, respond)
server.keepAliveTimeout = seconds * 1000
// These also close connections that have sent no request.
if (kind !== 'node') server.setTimeout(seconds * 1000)
server.listen(port, '127.0.0.1')
"""
WSGI = """
import collections
seen = collections.Counter()
def application(request, start):
    request["wsgi.input"].read()
    seen[request["PATH_INFO"]] += 1
    body = str(seen[request["PATH_INFO"]]).encode()
    start("200 OK", [("Content-Length", str(len(body))), ("Cache-Control", "no-store")])
    return [body]
"""


@dataclasses.dataclass(frozen=True)
class Origin:
    kind: str
    timeout: int
    is_tls: bool

    def __str__(self):
        return f"{self.kind}, {self.timeout} s{', TLS' * self.is_tls}"

    def build_command(self, port):
        if self.kind.startswith("node"):
            return ["node", "origin.cjs", self.kind, str(self.timeout), str(port), *["tls"] * self.is_tls]
        threads = "8" if self.kind == "gthread" else "1"
        return ["gunicorn", "origin", "--worker-class", self.kind, "--threads", threads, "--log-level", "error",
                "--keep-alive", str(self.timeout), "--bind", f"127.0.0.1:{port}",
                *["--certfile", "own.pem", "--keyfile", "own.key"] * self.is_tls]


async def forward_delayed(reader, writer):
    """Delivers data, and then its end, half a round trip after it was sent."""
    loop = asyncio.get_running_loop()
    queue = asyncio.Queue()

    async def receive():
        with contextlib.suppress(OSError):
            while data := await reader.read(65536):
                queue.put_nowait((loop.time(), data))
        queue.put_nowait((loop.time(), b""))

    receiving = asyncio.create_task(receive())
    while True:
        sent_at, data = await queue.get()
        await asyncio.sleep(sent_at + ROUND_TRIP / 2 - loop.time())
        if not data:
            break
        if not writer.is_closing():
            writer.write(data)
    writer.close()
    await receiving


async def relay_connection(port, near_reader, near_writer):
    """The TCP handshake takes a round trip."""
    with contextlib.suppress(asyncio.CancelledError):
        await asyncio.sleep(ROUND_TRIP)
        far_reader, far_writer = await asyncio.open_connection("127.0.0.1", port)
        await asyncio.gather(forward_delayed(near_reader, far_writer), forward_delayed(far_reader, near_writer))


def start_process(stack, command, folder, port):
    process = stack.enter_context(subprocess.Popen(command, cwd=folder, stderr=subprocess.DEVNULL))
    stack.callback(process.terminate)
    wait_until(f"{command[0]} listens", lambda: is_listening(("127.0.0.1", port)), processes=[process])


async def start_sites(stack, options, origins):
    """Starts an edge on which site N has its own connections to `origins[N]`. Returns its port."""
    folder = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory()))
    Certificate(folder)
    (folder / "origin.cjs").write_text(NODE)
    (folder / "origin.py").write_text(WSGI)
    links = {}
    for origin in dict.fromkeys(origins):
        port = free_port()
        start_process(stack, origin.build_command(port), folder, port)
        link = await asyncio.start_server(functools.partial(relay_connection, port), "127.0.0.1")
        stack.callback(link.close)
        links[origin] = link.sockets[0].getsockname()[1]
    port = free_port()
    lines = ['name = "bench-1"', 'region = "fra"', "cores = 1", f'listen = "127.0.0.1:{port}"',
             f'admin = "127.0.0.1:{free_port()}"']
    lines += [f'peers.origin-{site} = "127.0.0.1:{links[origin]}"' for site, origin in enumerate(origins)]
    for site, origin in enumerate(origins):
        lines += ["[[origin]]", f'name = "origin-{site}"', f"always_reuse = {str(options.always_reuse).lower()}"]
        if origin.is_tls:
            has_spare = origin.kind.startswith("node") and not options.always_reuse
            lines += ['tls.roots = "own.pem"', f'tls.http2 = {str(origin.kind == "node-h2").lower()}',
                      f"tls.spare_connection = {str(has_spare).lower()}"]
        lines += ["[[site]]", f'name = "site-{site}"', f'hosts = ["site-{site}.test"]', f'origins = ["origin-{site}"]']
    (folder / "edge.toml").write_text("\n".join(lines))
    start_process(stack, [options.program.resolve(), "edge", "--config", "edge.toml"], folder, port)
    return port


async def send_request(port, site, method, number):
    """Returns the outcome and the seconds that it took."""
    body = "x" * 1024 if method == "POST" else ""
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    start = time.monotonic()
    writer.write(f"{method} /{site}/{number} HTTP/1.1\r\nHost: site-{site}.test\r\nConnection: close\r\n"
                 f"Content-Length: {len(body)}\r\n\r\n{body}".encode())
    response = (await reader.read()).decode()
    writer.close()
    head, _, count = response.partition("\r\n\r\n")
    status = head[9:12]
    outcome = status if status != "200" else "ok" if count == "1" else "repeated"
    if outcome != "ok":
        print(f"site {site}, after {time.monotonic() - start:.2f} s:", *re.findall("(?im)^proxy-status: (.*)\r", head))
    return outcome, time.monotonic() - start


async def run_races(stack, options):
    kinds = [*itertools.product(["node", "node-silent", "gthread"], [False, True]), ("node-h2", True)]
    origins = [Origin(kind, timeout, is_tls) for kind, is_tls in kinds for timeout in [1, 2, 5]] * options.sites
    origins += [Origin("sync", 2, is_tls) for is_tls in [False, True]]
    port = await start_sites(stack, options, origins)
    numbers = iter(range(options.posts))
    results = collections.defaultdict(list)

    async def post_repeatedly(site, origin):
        dice = random.Random(site)
        await asyncio.sleep(dice.uniform(0, 5))
        for number in numbers:
            # Half of the pauses are near the timeout.
            near = dice.uniform(origin.timeout - 0.3, origin.timeout + 0.3)
            await asyncio.sleep(dice.choice([near, dice.uniform(0, origin.timeout + 1.5)]))
            results[origin].append(await send_request(port, site, "POST", number))

    await asyncio.gather(*itertools.starmap(post_repeatedly, enumerate(origins)))
    for origin in dict.fromkeys(origins):
        outcomes = collections.Counter(outcome for outcome, _ in results[origin])
        warm = sum(outcome == "ok" and seconds < 1.9 * ROUND_TRIP for outcome, seconds in results[origin])
        slowest = max((seconds for _, seconds in results[origin]), default=0)
        print(f"{origin}: {dict(outcomes)}, {warm} without a handshake, the slowest in {slowest:.1f} s")
    failed = sum(outcome != "ok" for outcome, _ in itertools.chain(*results.values()))
    print(f"{failed} of {options.posts} failed")
    return failed


async def measure_latency(stack, options):
    origins = [Origin("node", 5, True), Origin("node-silent", 75, True), Origin("node-h2", 75, True),
               Origin("gthread", 2, True)]
    rows = list(itertools.product(origins, PAUSES, ["GET", "POST"]))
    port = await start_sites(stack, options, [origin for origin, _, _ in rows])

    async def measure(site, row):
        _, pause, method = row
        await asyncio.sleep(site * ROUND_TRIP)
        times = []
        for number in range(max(2, int(options.seconds / (pause + ROUND_TRIP)))):
            outcome, seconds = await send_request(port, site, method, number)
            assert outcome == "ok", (row, outcome)
            times.append(seconds)
            await asyncio.sleep(pause)
        return 1000 * statistics.median(times[len(times) // 2:])  # once the edge knows the origin's timeouts

    medians = dict(zip(rows, await asyncio.gather(*itertools.starmap(measure, enumerate(rows))), strict=True))
    for origin, pause in itertools.product(origins, PAUSES):
        get, post = medians[origin, pause, "GET"], medians[origin, pause, "POST"]
        print(f"{origin}, after {pause} s: GET {get:.0f} ms, POST {post:.0f} ms")
    return 0


async def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", type=pathlib.Path)
    parser.add_argument("trial", choices=["races", "latency"])
    parser.add_argument("--posts", type=int, default=10_000)
    parser.add_argument("--sites", type=int, default=10, help="per origin; fewer need less CPU and more time")
    parser.add_argument("--seconds", type=int, default=120)
    parser.add_argument("--always-reuse", action="store_true")
    options = parser.parse_args()
    _, max_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max_files, max_files))
    with contextlib.ExitStack() as stack:
        return await (run_races if options.trial == "races" else measure_latency)(stack, options)


if __name__ == "__main__":
    sys.exit(1 if asyncio.run(main()) else 0)
