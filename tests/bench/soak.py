#!/usr/bin/env python3
"""Checks that the memory, descriptors and disk of each node level off under mixed traffic, purges and site changes.

    tests/bench/soak.py target/release/meridian [MINUTES] [CONSISTENCY]

The cluster has a front door, two edges, two shields and three replicas. Its caches and histories are small enough to be
full in the first half of an hour. So the last quarter of the run may use only a little more than the third.
No request may fail, and no purged page may be served.
"""

import collections
import concurrent.futures
import contextlib
import http.client
import http.server
import itertools
import json
import pathlib
import random
import re
import statistics
import subprocess
import sys
import tempfile
import threading
import time

from servers import wait_until

SETTINGS = """
journal = { keep = 1000, max_folded = 1000, max_keys = 1000, page_cache = "2MiB" }
raft = { snapshot_every = 500, keep_entries = 100 }
ap = { keep_absent = 1000 }
"""
# Allowed growth, in addition to 5 %.
SLACK = {"memory MiB": 2, "descriptors": 8, "disk MiB": 2}
# The weight, size and Cache-Control of each kind of response.
KINDS = {
    "page": (50, 20_000, "max-age=3600"),
    "short": (15, 5_000, "max-age=2, stale-while-revalidate=5"),
    "once": (12, 8_000, "max-age=3600"),
    "private": (8, 3_000, "private"),
    "missing": (4, 200, "max-age=10"),
    "post": (4, 200, "no-store"),
    "large": (5, 1_500_000, "max-age=3600"),
    "aborted": (1, 1_500_000, "no-store"),
    "purged": (0, 1_000, "max-age=3600"),
}
REGIONS = ("fra", "iad")


class Origin(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    version = 0

    def do_GET(self):
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        kind = self.path.split("/")[1]
        _, size, policy = KINDS.get(kind, KINDS["missing"])
        self.send_response(404 if kind == "missing" else 200)
        self.send_header("Cache-Control", policy)
        self.send_header("Content-Type", "text/html" if size < 1_000_000 else "video/mp4")
        self.send_header("Content-Length", size)
        self.send_header("Surrogate-Key", f"{kind} {self.path}")
        self.send_header("X-Version", self.version)
        self.end_headers()
        self.wfile.write(self.path.encode().ljust(size))

    do_POST = do_GET

    def handle(self):
        with contextlib.suppress(ConnectionError):
            super().handle()

    def log_message(self, *_):
        pass


def connect(url):
    return http.client.HTTPConnection(url.removeprefix("http://"), timeout=60)


class Workload:
    def __init__(self, program, home, origin):
        self.program, self.home, self.origin = program, home, origin
        self.cluster = json.loads((home / "cluster.json").read_text())
        self.is_over = threading.Event()
        self.counts, self.errors = collections.Counter(), []

    def repeat(self, action, pause):
        choices = random.Random(1)
        with contextlib.closing(connect(self.cluster["site"])) as client:
            for number in itertools.takewhile(lambda _: not self.is_over.wait(pause), itertools.count(1)):
                try:
                    action(client, choices, number)
                except (AssertionError, OSError, http.client.HTTPException) as error:
                    self.errors.append(error)
                    print(f"{time.strftime('%T')} {action.__name__}: {error!r}", flush=True)
                    client.close()
                self.counts[action.__name__] += 1

    def request(self, client, choices, number):
        [kind] = choices.choices(list(KINDS), [weight for weight, *_ in KINDS.values()])
        path = f"/{kind}/{int(choices.paretovariate(0.3)) if kind in ('page', 'short') else number}"
        headers = {
            "Meridian-From": choices.choice(REGIONS),
            "Accept-Encoding": choices.choice(["identity", "gzip", "br"]),
            "Cookie": f"_ga={number}",
        }
        if kind == "page" and number % 2:
            headers["Host"] = "shop.example"
        status, body = 404 if kind == "missing" else 200, path.encode().ljust(KINDS[kind][1])
        if kind == "page" and number % 10 == 0:
            headers |= {"Range": "bytes=0-99", "Accept-Encoding": "identity"}
            status, body = 206, body[:100]
        upload = bytes(5000) if kind == "post" else None
        client.request("POST" if upload else "GET", path, upload, headers)
        with client.getresponse() as response:
            assert response.status == status, (path, response.status, response.read(300))
            assert kind == "aborted" or response.read() == body or response.headers["Content-Encoding"], path
        if kind == "aborted" or number % 20 == 0:
            client.close()

    def purge(self, client, choices, number):
        Origin.version = number
        selector = choices.choice(["--url=/purged/1", "--prefix=/purged/", "--tag=purged"])
        self.run("purge", selector, f"--tag=/once/{number}", "--wait=effective", "--timeout=60s")
        for region in REGIONS:
            client.request("GET", "/purged/1", headers={"Meridian-From": region})
            response = client.getresponse()
            response.read()
            assert response.headers["X-Version"] == str(number), (selector, response.getheaders())

    def change_sites(self, _client, _choices, number):
        file = self.home / "site.toml"
        for name in ("shop", f"preview-{number}"):
            file.write_text(
                f'origin = "{self.origin}"\nhosts = ["{name}.example"]\n'
                f'[[rule]]\nname = "change-{number}"\nresponse_set = ["X-Change: {number}"]\n'
            )
            self.run("site", "put", name, file)
        with contextlib.closing(connect(self.cluster["site"])) as client:
            client.request("GET", "/page/1", headers={"Host": f"{name}.example"})
            assert client.getresponse().headers["X-Change"] == str(number)
        self.run("site", "remove", name)

    def run(self, *arguments):
        command = [self.program, *arguments, "--dir", self.home]
        result = subprocess.run(command, capture_output=True, text=True, check=False)
        assert result.returncode == 0, (arguments, result.stdout, result.stderr)


def find_nodes(up):
    """Returns the /proc folder of each process, by the name of its configuration file or its command."""
    nodes = {"up": pathlib.Path(f"/proc/{up.pid}")}
    for pid in subprocess.check_output(["ps", "-o", "pid=", "--ppid", str(up.pid)], text=True).split():
        process = pathlib.Path("/proc", pid)
        command = (process / "cmdline").read_text()
        config = re.search(r"([\w-]+)\.toml", command)
        nodes[config[1] if config else command.split("\0")[1]] = process
    return nodes


def measure_node(process, data):
    memory = re.findall(r"Rss(?:Anon|Shmem):\s*(\d+)", (process / "status").read_text())
    disk = subprocess.run(["du", "-sk", data], capture_output=True, check=False).stdout.split()
    return {
        "memory MiB": sum(map(int, memory)) / 1024,
        "descriptors": len(list((process / "fd").iterdir())),
        "disk MiB": int(disk[0]) / 1024 if disk else 0,
    }


def compute_quarters(samples):
    size = len(samples) // 4
    return [statistics.median(samples[part * size : (part + 1) * size]) for part in range(4)]


def is_growing(samples, slack):
    *_, third, last = compute_quarters(samples)
    return last > third * 1.05 + slack


def run_workload(workload, nodes, minutes):
    samples = collections.defaultdict(list)
    actions = ((workload.request, 0.02), (workload.purge, 0.5), (workload.change_sites, 10))
    with concurrent.futures.ThreadPoolExecutor() as pool, contextlib.ExitStack() as stack:
        stack.callback(workload.is_over.set)
        tasks = [pool.submit(workload.repeat, *action) for action in actions]
        for _ in range(minutes * 4):
            for task in concurrent.futures.wait(tasks, 15, concurrent.futures.FIRST_COMPLETED).done:
                task.result()
            for name, process in nodes.items():
                for resource, value in measure_node(process, workload.home / "data" / name).items():
                    samples[name, resource].append(value)
    return samples


def main(program, minutes="60", consistency="cp"):
    assert is_growing(range(30, 50), SLACK["memory MiB"]), "a leak of 20 MiB must fail"
    server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Origin)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    origin = f"http://127.0.0.1:{server.server_port}"
    with tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as stack:
        home, settings = pathlib.Path(folder, "cluster"), pathlib.Path(folder, "settings.toml")
        settings.write_text(SETTINGS)
        command = [program, "up", origin, "--dir", home, "--port=0", "--direct", "--control-settings", settings]
        command += [f"--regions={','.join(REGIONS)}", "--edges=2", "--shield=iad", f"--consistency={consistency}"]
        command += ["--capacity=32MiB", "--disk=1GiB", "--access-log=combined", "--log=warn"]
        up = stack.enter_context(subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL))
        stack.callback(up.terminate)
        wait_until("the cluster is ready", (home / "cluster.json").exists, 90)
        workload = Workload(program, home, origin)
        samples = run_workload(workload, find_nodes(up), int(minutes))
    print(f"{dict(workload.counts)}: {len(workload.errors)} errors. Medians of each quarter of the run:")
    for (name, resource), values in sorted(samples.items()):
        print(f"{name:10} {resource:12}", *(f"{median:8.1f}" for median in compute_quarters(values)))
    growing = [key for key, values in samples.items() if is_growing(values, SLACK[key[1]])]
    return f"still growing: {growing}" if growing else bool(workload.errors)


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]) if 2 <= len(sys.argv) <= 4 else __doc__)
