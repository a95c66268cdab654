"""Runs each pair of snippets in the manual, and compares what clients and backends see."""

import functools
import gzip
import http.client
import json
import pathlib
import re
import sys
import tempfile

import servers
from cases import CASES, FILES, OFFICE, PROTECTED
from support import free_port

PAGES = {"from-nginx.md": servers.prepare_nginx, "from-varnish.md": servers.prepare_varnish}
# Compared on responses from a backend. The servers' own errors differ in all but the status.
HEADERS = ["cache-control", "content-encoding", "set-cookie", "x-cache", "x-powered-by"]


def read_pairs(page):
    text = (pathlib.Path("deploy/manual/start") / page).read_text()
    for section in text.split("\n## ")[1:]:
        theirs, ours = re.findall(r"```\w+\n(.*?)```", section, re.DOTALL)
        yield section.split("\n")[0], theirs, ours


def send_request(port, method, target, headers, body, source):
    before = servers.Backend.requests
    connection = http.client.HTTPConnection(servers.ADDRESS, port, timeout=60, source_address=(source, 0))
    connection.request(method, target, body, headers)
    response = connection.getresponse()
    body = response.read()
    connection.close()
    if response.getheader("content-encoding") == "gzip":
        body = gzip.decompress(body)
    seen = {"status": response.status, "location": response.getheader("location")}
    seen["fetches"] = servers.Backend.requests - before
    if body.startswith(b'{"server"'):
        return seen | json.loads(body) | {name: response.getheader(name) for name in HEADERS}
    seen["content-range"] = response.getheader("content-range")
    return seen | {"body": body if response.status in {200, 206} else None}


def main(program, wanted):
    with tempfile.TemporaryDirectory() as home:
        web = servers.start_backend("web")
        addresses = {
            "127.0.0.1:8000": web,
            "127.0.0.1:9000": servers.start_backend("api"),
            "127.0.0.1:8001": f"127.0.0.1:{free_port()}",  # closed
            "/run/app.sock": servers.start_backend("socket", pathlib.Path(home) / "app.sock"),
            "203.0.113.0/24": f"{OFFICE}/32",
            '"203.0.113.0"/24': f'"{OFFICE}"',
        }

        def observe(prepare, snippet, requests):
            folder = pathlib.Path(tempfile.mkdtemp(dir=home))
            for name, text in FILES.items():
                (folder / name).parent.mkdir(parents=True, exist_ok=True)
                (folder / name).write_text(text)
            snippet = re.sub("|".join(map(re.escape, addresses)), lambda found: addresses[found[0]], snippet)
            with servers.run_server(folder, prepare, snippet, web) as port:
                return [send_request(port, **request) for request in requests]

        meridian = functools.partial(servers.prepare_meridian, program)
        pairs = [(prepare, *pair) for page, prepare in PAGES.items() for pair in read_pairs(page)]
        assert sorted(pair[1] for pair in pairs) == sorted(CASES), "each snippet needs its requests"
        outcomes = []
        for prepare, heading, theirs, ours in filter(lambda pair: wanted in pair[1], pairs):
            requests = CASES[heading]
            expected = observe(prepare, theirs, requests)
            for request, seen in zip(requests, expected, strict=True):
                if "cache-control" in seen and request["target"].startswith(PROTECTED.get(heading, ())):
                    seen["cache-control"] = f"private, {seen['cache-control']}"
            faults = list(list_differences(requests, expected, observe(meridian, ours, requests)))
            if observe(meridian, "", requests) == expected:
                faults.append("the requests get the same results without the snippet")
            print("FAILED" if faults else "ok", heading, *faults, sep="\n    " if faults else " ", flush=True)
            outcomes.append(not faults)
        print(f"{sum(outcomes)} of {len(outcomes)} snippets are equivalent")
        return 0 if outcomes and all(outcomes) else 1


def list_differences(requests, expected, found):
    for number, (request, theirs, ours) in enumerate(zip(requests, expected, found, strict=True)):
        for key in sorted(theirs.keys() | ours.keys()):
            if theirs.get(key) != ours.get(key):
                yield f"request {number} ({request['target']}): {key} is {ours.get(key)!r}, not {theirs.get(key)!r}"


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
