#!/usr/bin/env python3
"""Counts an edge's instructions per request with callgrind, and fails if one exceeds its budget.

    tests/bench/instructions.py target/release/meridian            checks the budgets
    tests/bench/instructions.py target/release/meridian --record   writes the counts to instructions.json

A budget is the recorded count plus 3 %. Counts are those of the serving thread, and do not depend on elapsed time:
the edge's clock stands still, so no periodic task runs, and each message arrives when the edge is idle.
Needs valgrind, openssl, a C compiler and a dynamically linked program.
"""

import argparse
import http.client
import http.server
import itertools
import json
import pathlib
import re
import subprocess
import sys
import tempfile
import threading
import time

import browser
from http2_client import Http2Client
from servers import TIME_SCALE, Certificate, Server, free_port, wait_until

HERE = pathlib.Path(__file__).resolve().parent
RECORDED = HERE / "instructions.json"
MARGIN = 1.03
NOW = 4_000_000_000  # seconds on all clocks of the edge
REQUESTS = 1000
UNSAMPLED_REQUESTS = 4096  # a new edge counts these exactly, which a busy one does not
BODY = b"x" * 1024
# Name: path, and requests at the origin for each.
ROWS = {
    "usual": (browser.PATH, 0),
    "hit": ("/hit", 0),
    "miss": ("/miss/{0}", 1),
    "uncacheable": ("/private", 1),
    "user-page": ("/account/", 1),
    "bypass": ("/bypass", 1),
    "redirect": ("/old", 0),
    # Many URLs, because the edge samples a few keys for its estimate of the hit ratio.
    "rules-001": ("/hit/{1}", 0),
    "rules-500": ("/hit/{1}", 0),
}
BINARY, PAGE = "content-type: application/octet-stream", "content-type: text/html; charset=utf-8"
RESPONSE_HEADERS = {
    "/private": (BINARY, "cache-control: no-store"),
    "/account/": (PAGE, "cache-control: private, no-cache", "vary: Cookie"),
}
CONFIG = """
name = "bench-1"
region = "fra"
listen = "{listen}"
admin = "127.0.0.1:0"
cores = 1
peers.origin-1 = "127.0.0.1:{origin}"
origin = [{{ name = "origin-1" }}]
[[site]]
name = "plain"
default = true
origins = ["origin-1"]
{usual}
[[site]]
name = "rules"
hosts = ["bypass.test", "redirect.test"]
origins = ["origin-1"]
rule = [
    {{ name = "bypass", when.path = ["/bypass"], bypass = true }},
    {{ name = "redirect", when.path = ["/old"], redirect.to = "/new" }},
]
[[site]]
name = "rules-001"
hosts = ["rules-001.test"]
origins = ["origin-1"]
rule = [{{ when.path = ["/hit/*"], ttl = "1h" }}]
"""
# The usual request has an edge of its own, because the access log is for all sites.
USUAL = """
preset = "wordpress"
[access_log]
to = "{folder}/access.log"
format = "combined"
[tls]
listen = "{https}"
[[certificate]]
chain = "{certificate.chain}"
key = "{certificate.key}"
"""
LARGE_SITE = """
[[site]]
name = "rules-500"
hosts = ["rules-500.test"]
origins = ["origin-1"]
rule = [{{ redirects_file = "redirects.csv" }}, {rules}, {{ when.path = ["/hit/*"], ttl = "1h" }}]
"""
# 500 rules in all. They and 100,000 redirects may cost a hit this much more than one rule.
MAX_RULES_COST = 1.10
RULES = [
    rule.replace("N", str(number))
    for number in range(83)
    for rule in [
        '{ when.path = ["/shop/N/*"], ttl = "1h" }',
        '{ when.path = ["*.xN"], browser_ttl = "1h" }',
        '{ when.path = ["/oldN/*"], redirect.to = "/new/$1" }',
        '{ when.path_regex = ["^/blogN/([0-9]+)$"], rewrite = "/posts/$1" }',
        '{ when = { path = ["/cartN/*"], cookie = ["session*"] }, bypass = true }',
        '{ when.path = ["/staffN/*"], networks.allow = ["10.0.0.0/8"] }',
    ]
]


class Origin(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    count = 0

    def do_GET(self) -> None:
        Origin.count += 1
        headers = RESPONSE_HEADERS.get(self.path, (BINARY, "cache-control: max-age=86400"))
        head = ("\r\n".join(("HTTP/1.1 200 OK", *headers, "")) +
                f"content-length: {len(BODY)}\r\ndate: {self.date_time_string(NOW)}\r\n\r\n")
        self.server.edge.await_idle()
        self.wfile.write(head.encode() + BODY)


class Edge(Server):
    """An edge under callgrind, with a stopped clock."""

    def __init__(self, options: argparse.Namespace, rows: list[str], folder: pathlib.Path, origin_port: int) -> None:
        self.delay = options.delay
        listen, config, clock = f"127.0.0.1:{free_port()}", folder / "edge.toml", folder / "stopped_clock.so"
        template = CONFIG + (LARGE_SITE if "rules-500" in rows else "")  # it takes long to load
        https, certificate = f"127.0.0.1:{free_port()}", Certificate(folder)
        usual = USUAL.format(folder=folder, https=https, certificate=certificate) if "usual" in rows else ""
        config.write_text(template.format(listen=listen, origin=origin_port, rules=", ".join(RULES), usual=usual))
        (folder / "redirects.csv").write_text("".join(f"/old/{number},/new/{number}\n" for number in range(100_000)))
        subprocess.run(["cc", "-O2", "-shared", "-fPIC", f"-DNOW={NOW}", "-o", clock, HERE / "stopped_clock.c"],
                       check=True)
        callgrind = ["env", f"LD_PRELOAD={clock}", "valgrind", "--tool=callgrind", "--separate-threads=yes",
                     "--instr-atstart=no", f"--callgrind-out-file={folder}/{rows[0]}"]
        super().__init__("Meridian", [*callgrind, options.program, "edge", "--config", config], listen, https=https,
                         certificate=certificate)
        self.proc = pathlib.Path(f"/proc/{self.process.pid}")

    def control(self, order: str) -> None:
        self.await_idle()
        subprocess.run(["callgrind_control", order, str(self.process.pid)], check=True, capture_output=True)

    def await_idle(self) -> None:
        """A message that arrives earlier would save the edge a turn of its event loop."""
        def is_idle() -> bool:
            return all(") S " in stat.read_text() for stat in self.proc.glob("task/*/stat"))

        time.sleep(self.delay)
        wait_until("the edge is idle", is_idle, 600, pause=0.001, tolerate=OSError, processes=[self.process])

    def end(self) -> None:
        self.process.kill()  # a graceful stop needs timers
        super().end()


def send_requests(edge: Edge, client: http.client.HTTPConnection | Http2Client, row: str, numbers: range) -> None:
    for number in numbers:
        edge.await_idle()
        if isinstance(client, Http2Client):
            if client.fetch_body() != BODY:
                sys.exit(f"{row}: unexpected response")
            continue
        client.putrequest("GET", ROWS[row][0].format(number, number % 100), skip_host=True, skip_accept_encoding=True)
        client.putheader("Host", f"{row}.test")
        for name, value in browser.USER_HEADERS if row == "user-page" else ():
            client.putheader(name, value)
        client.endheaders()
        response = client.getresponse()
        if response.read() != BODY and "location" not in response.headers:
            sys.exit(f"{row}: unexpected response with status {response.status}")


def count_instructions(edge: Edge, row: str, profile: pathlib.Path) -> int:
    if row == "usual":
        edge.await_idle()
        client = Http2Client(edge, browser.PATH, browser.HTTP2_HEADERS)
    else:
        client = http.client.HTTPConnection(edge.address, timeout=60 * TIME_SCALE)
    send_requests(edge, client, row, range(REQUESTS, REQUESTS + 100))
    Origin.count = 0
    edge.control("--zero")
    send_requests(edge, client, row, range(REQUESTS))
    edge.control("--dump")
    client.close()
    if Origin.count != ROWS[row][1] * REQUESTS:
        sys.exit(f"{row}: {Origin.count} of {REQUESTS} requests reached the origin")
    threads = (dump.read_text() for dump in profile.parent.glob(f"{profile.name}-*"))
    return max(int(re.findall(r"^totals: (\d+)", text, re.MULTILINE)[0]) for text in threads) // REQUESTS


def count_rows(options: argparse.Namespace, rows: list[str], folder: pathlib.Path) -> dict[str, int]:
    origin = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Origin)
    threading.Thread(target=origin.serve_forever, daemon=True).start()
    edge = origin.edge = Edge(options, rows, folder, origin.server_port)
    try:
        if "stopped_clock.so" not in (edge.proc / "maps").read_text():
            sys.exit("cannot stop the clock of a statically linked program")
        client = http.client.HTTPConnection(edge.address, timeout=60 * TIME_SCALE)
        send_requests(edge, client, "uncacheable", range(UNSAMPLED_REQUESTS))
        client.close()
        edge.control("--instr=on")
        return {row: count_instructions(edge, row, folder / f"{rows[0]}.{at}") for at, row in enumerate(rows, 1)}
    finally:
        edge.end()


def check_budgets(counts: dict[str, int], recorded: dict[str, int]) -> bool:
    is_within = True
    for row, count in counts.items():
        budget = int(recorded[row] * MARGIN)
        print(f"{row}: {count} instructions ({count / recorded[row] - 1:+.1%}), budget {budget}")
        is_within &= count <= budget
    if "rules-001" in counts and "rules-500" in counts:
        ratio = counts["rules-500"] / counts["rules-001"]
        print(f"many rules cost {ratio:.3f} times as much as one, budget {MAX_RULES_COST}")
        is_within &= ratio <= MAX_RULES_COST
    return is_within


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program")
    parser.add_argument("profiles", nargs="?", help="a folder in which to keep callgrind's profiles")
    parser.add_argument("--record", action="store_true", help="record the counts; use profile `release`")
    parser.add_argument("--rows", nargs="+", choices=ROWS, default=list(ROWS), help="only these rows")
    parser.add_argument("--delay", type=float, default=0, help="seconds before each message; must not change a count")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as temporary:
        counts = {}
        for _, rows in itertools.groupby(options.rows, lambda row: row == "usual"):
            counts |= count_rows(options, list(rows), pathlib.Path(options.profiles or temporary).resolve())
    recorded = json.loads(RECORDED.read_text())
    if options.record:
        recorded |= counts
        RECORDED.write_text(json.dumps(recorded, indent=2) + "\n")
    if not check_budgets(counts, recorded):
        sys.exit("FAILED: a count exceeds its budget")


if __name__ == "__main__":
    main()
