#!/usr/bin/env python3
"""Counts an edge's instructions per request with callgrind, and fails if one exceeds its budget.

    tests/bench/instructions.py target/release/meridian [FOLDER_FOR_PROFILES]

It counts the serving thread. The others run on timers, so their share would depend on the machine's load.
"""

import http.client
import http.server
import pathlib
import re
import subprocess
import sys
import tempfile
import threading

import servers
from servers import Server, free_port

servers.PATIENCE = 300  # callgrind takes long to load the redirects
REQUESTS = 1000
BODY = b"x" * 1024
# Name: path, requests at the origin for each, and the budget for the `release` profile.
ROWS = {
    "hit": ("/hit", 0, 12_000),
    "miss": ("/miss/{0}", 1, 58_500),
    "uncacheable": ("/private", 1, 50_500),
    "bypass": ("/bypass", 1, 45_000),
    "redirect": ("/old", 0, 17_000),
    # Many URLs, because the edge samples a few keys for its estimate of the hit ratio.
    "rules-001": ("/hit/{1}", 0, 13_300),
    "rules-500": ("/hit/{1}", 0, 14_600),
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
        control = "no-store" if self.path == "/private" else "max-age=86400"
        head = (f"HTTP/1.1 200 OK\r\ncontent-type: application/octet-stream\r\ncache-control: {control}\r\n"
                f"content-length: {len(BODY)}\r\ndate: {self.date_time_string()}\r\n\r\n")
        self.wfile.write(head.encode() + BODY)


def send_requests(client: http.client.HTTPConnection, row: str, numbers: range) -> None:
    for number in numbers:
        client.putrequest("GET", ROWS[row][0].format(number, number % 100), skip_host=True, skip_accept_encoding=True)
        client.putheader("Host", f"{row}.test")
        client.endheaders()
        response = client.getresponse()
        if response.read() != BODY and "location" not in response.headers:
            sys.exit(f"{row}: unexpected response with status {response.status}")


def count_instructions(edge: Server, row: str, profile: pathlib.Path) -> int:
    def control(order: str) -> None:
        subprocess.run(["callgrind_control", order, str(edge.process.pid)], check=True, capture_output=True)

    client = http.client.HTTPConnection(edge.address, timeout=60)
    send_requests(client, row, range(REQUESTS, REQUESTS + 100))
    Origin.count = 0
    control("--zero")
    send_requests(client, row, range(REQUESTS))
    control("--dump")
    client.close()
    if Origin.count != ROWS[row][1] * REQUESTS:
        sys.exit(f"{row}: {Origin.count} of {REQUESTS} requests reached the origin")
    threads = (dump.read_text() for dump in profile.parent.glob(f"{profile.name}-*"))
    return max(int(re.findall(r"^totals: (\d+)", text, re.MULTILINE)[0]) for text in threads) // REQUESTS


def check_budgets(program: str, folder: pathlib.Path) -> bool:
    origin = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Origin)
    threading.Thread(target=origin.serve_forever, daemon=True).start()
    listen = f"127.0.0.1:{free_port()}"
    config = folder / "edge.toml"
    config.write_text(CONFIG.format(listen=listen, origin=origin.server_port, rules=", ".join(RULES)))
    (folder / "redirects.csv").write_text("".join(f"/old/{number},/new/{number}\n" for number in range(100_000)))
    callgrind = ["valgrind", "--tool=callgrind", "--separate-threads=yes", f"--callgrind-out-file={folder}/profile"]
    edge = Server("Meridian", [*callgrind, program, "edge", "--config", config], listen)
    is_within, counts = True, {}
    try:
        for number, (row, (_, _, budget)) in enumerate(ROWS.items(), 1):
            count = counts[row] = count_instructions(edge, row, folder / f"profile.{number}")
            print(f"{row}: {count} instructions, budget {budget}")
            is_within &= count <= budget
    finally:
        edge.end()
    ratio = counts["rules-500"] / counts["rules-001"]
    print(f"many rules cost {ratio:.3f} times as much as one, budget {MAX_RULES_COST}")
    return is_within and ratio <= MAX_RULES_COST


if __name__ == "__main__":
    if len(sys.argv) not in (2, 3):
        sys.exit(__doc__)
    with tempfile.TemporaryDirectory() as temporary:
        sys.exit(not check_budgets(sys.argv[1], pathlib.Path([*sys.argv, temporary][2])))
