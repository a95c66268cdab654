#!/usr/bin/env python3
"""Checks that four edges with `shield.region_cache` act as one cache. Exits with 1 if a row misses its goal.

    tests/bench/region.py PROGRAM TRACE[:REQUESTS]... [--only ROW...]

A trace is a CSV file with the columns `key` and optionally `size`; REQUESTS limits it to its first lines. Each node
has memory for 5 % of the distinct bytes and starts empty. Each request goes to a random node, and nothing expires.
All results are counts, so a debug build on a busy machine will do. Needs Linux and `varnishd`.
"""

import argparse
import collections
import concurrent.futures
import contextlib
import csv
import http.client
import itertools
import json
import os
import pathlib
import random
import secrets
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request

import peers
import servers
from servers import BOTH_CORES, PATIENCE, Failed, Server, free_port, wait_until

EDGES = 4
HOST = "bench.example"
MEMORY_PERCENT = 5
DEFAULT_SIZE = 8 << 10  # of objects in a trace without sizes
CONNECTIONS = 8
CROWD = 10_000
AMPLE_MEMORY = 256 << 20

Row = collections.namedtuple("Row", "name result goal is_met", defaults=("", None))


class Trace:
    """Requests as pairs of a path and a size, in a file for the origin and `meridian load`."""

    def __init__(self, folder, requests):
        self.count = len(requests)
        self.sizes = dict(requests)
        self.file = folder / "trace.csv"
        self.file.write_text("key,size\n" + "".join(f"{path},{size}\n" for path, size in requests))


def read_requests(argument):
    """Numbers the keys, so that no cache treats a URL specially, for its query or its file type."""
    file, _, limit = argument.partition(":")
    numbers = {}
    with open(file, newline="") as lines:
        rows = itertools.islice(csv.DictReader(lines), int(limit) if limit else None)
        return [(f"/o/{numbers.setdefault(row['key'], len(numbers))}", int(row.get("size", DEFAULT_SIZE)))
                for row in rows]


class Setup(contextlib.ExitStack):
    """An origin for `requests`, and the nodes in front of it. All processes end with the `with` block."""

    def __init__(self, program, requests):
        super().__init__()
        self.program = program
        self.folder = pathlib.Path(self.enter_context(tempfile.TemporaryDirectory(prefix="meridian-bench-")))
        self.trace = Trace(self.folder, requests)
        self.nodes = []
        self.edge_numbers = itertools.count(1)
        self.token = secrets.token_hex(16)
        for name, secret in (("token", self.token), ("node-secret", secrets.token_hex(16))):
            (self.folder / name).touch(0o600)
            (self.folder / name).write_text(secret)

    def __enter__(self):
        self.origin = self.start_node("origin", "origin-1", """
content.trace = "trace.csv"
rule = [{ path = "/*", cache_control = "max-age=86400" }]
""")
        return self

    def start_node(self, role, name, settings):
        address = f"127.0.0.1:{free_port()}"
        admin = address if role == "control" else f"127.0.0.1:{free_port()}"
        listeners = f'listen = "{address}"' + ("" if role == "control" else f'\nadmin = "{admin}"')
        config = self.folder / f"{name}.toml"
        config.write_text(f'name = "{name}"\nregion = "fra"\n{listeners}\n{settings}')
        node = Server(name, [self.program, role, "--config", config], address, admin=admin, core=BOTH_CORES)
        self.callback(node.end)
        wait_until(f"the {role} is ready", lambda: is_ready(node))
        return node

    def start_edges(self, count, memory, region_cache=True, settings=""):
        self.control = self.start_node("control", "control-1", """
data = "control"
replicas = ["control-1"]
token = [{ name = "bench", scopes = ["read", "operate", "edge"], file = "token" }]
""")
        self.add_edges(count, memory, region_cache, settings)

    def add_edges(self, count, memory, region_cache=True, settings=""):
        if region_cache:
            settings += '\nshield.secret_file = "node-secret"\nshield.region_cache = true'
        for _ in range(count):
            self.nodes.append(self.start_node("edge", f"fra-{next(self.edge_numbers)}", f"""
cores = 1
cache = {{ capacity = "{memory}B", max_body = "{memory}B" }}
control = {{ replicas = ["control-1"], token_file = "token" }}
peers = {{ control-1 = "{self.control.address}", origin-1 = "{self.origin.address}" }}
origin = [{{ name = "origin-1" }}]
site = [{{ name = "bench", default = true, origins = ["origin-1"] }}]
{settings}
"""))
        if region_cache:
            wait_until("all edges are members", lambda: has_members(self.nodes))

    def start_varnish(self, count, memory):
        addresses = [f"127.0.0.1:{free_port()}" for _ in range(count)]
        for address in addresses:
            folder = pathlib.Path(tempfile.mkdtemp(dir=self.folder))
            node = peers.varnish_shard(servers.find("varnishd"), folder, self.origin, address, addresses, memory)
            self.callback(node.end)
            self.nodes.append(node)

    def run_load(self, *arguments):
        """The report of `meridian load`."""
        environment = {**os.environ, "MERIDIAN_TOKEN": self.token}
        command = [self.program, "load", *map(str, arguments), "--json"]
        ended = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
        if ended.returncode:
            raise Failed(f"meridian load failed: {ended.stderr}{ended.stdout[-2000:]}")
        return json.loads(ended.stdout)

    def replay_trace(self, *target):
        report = self.run_load("--trace", self.trace.file, "--host", HOST, *target)
        if report["total"]["errors"] or report["total"]["answered"] != self.trace.count:
            raise Failed(f"not all requests were answered: {report['total']}")
        return report

    def count_misses(self):
        """Replays the trace with each node as a region of its own, because `meridian load` chooses those at random."""
        targets = ",".join(f"r{number}=http://{node.address}" for number, node in enumerate(self.nodes))
        self.replay_trace("--target", targets, "--connections", CONNECTIONS // len(self.nodes))
        return self.count_origin_requests()

    def read_origin_counts(self):
        with urllib.request.urlopen(f"http://{self.origin.admin}/v1/requests", timeout=PATIENCE) as response:
            return json.load(response)

    def count_origin_requests(self):
        return self.read_origin_counts()["requests"]


def is_ready(node):
    if node.process.poll() is not None:
        raise node.ended()
    try:
        urllib.request.urlopen(f"http://{node.admin}/readyz", timeout=PATIENCE).close()
    except OSError:
        return False
    return True


def has_members(edges):
    """Whether each of these edges uses as many members as they are."""
    return all(edge.metrics("edge_peers") == len(edges) for edge in edges)


def sum_metric(edges, name, label=""):
    return round(sum(edge.metrics(name, label) for edge in edges))


def send_requests(setup, nodes, paths):
    """Requests each path from a random one of `nodes`, without retries. Returns the requests by node, and the
    failures."""
    lock = threading.Lock()
    remaining = iter(paths)

    def run_client(seed):
        chooser = random.Random(seed)
        connections = {node: http.client.HTTPConnection(node.address, timeout=PATIENCE) for node in nodes}
        counts = collections.Counter()
        failures = []
        while True:
            with lock:
                path = next(remaining, None)
            if path is None:
                break
            node = chooser.choice(nodes)
            counts[node] += 1
            try:
                connections[node].request("GET", path, headers={"Host": HOST})
                check_response(connections[node].getresponse(), setup.trace.sizes[path])
            except (OSError, http.client.HTTPException, Failed) as error:
                failures.append(f"{node.name} {path}: {error!r}")
                connections[node].close()
        for connection in connections.values():
            connection.close()
        return counts, failures

    with concurrent.futures.ThreadPoolExecutor(CONNECTIONS) as pool:
        counts, failures = zip(*pool.map(run_client, range(CONNECTIONS)), strict=True)
    return sum(counts, collections.Counter()), list(itertools.chain(*failures))


def check_response(response, size):
    length = len(response.read())
    if response.status != 200 or length != size:
        raise Failed(f"{response.status} with {length} of {size} bytes, {response.headers['Cache-Status']}")


def fetch_all(setup, nodes, paths):
    counts, failures = send_requests(setup, nodes, paths)
    if failures:
        raise Failed(f"{len(failures)} requests failed, such as {failures[0]}")
    return counts


def measure_trace(program, argument):
    requests = read_requests(argument)
    memory = sum(dict(requests).values()) * MEMORY_PERCENT // 100

    def describe(misses):
        return f"{misses:,} ({misses / len(requests):.1%})"

    yield Row(pathlib.Path(argument).name, f"{len(requests):,} requests, {memory:,} bytes a node")
    with Setup(program, requests) as setup:
        setup.start_edges(EDGES, memory, region_cache=False)
        yield Row("  origin requests: separate edges", describe(setup.count_misses()))
    with Setup(program, requests) as setup:
        setup.start_edges(1, EDGES * memory, region_cache=False)
        single = setup.count_misses()
        yield Row("  one edge with all the memory", describe(single))
    with Setup(program, requests) as setup:
        setup.start_varnish(EDGES, memory)
        sharded = setup.count_misses()
        yield Row("  sharded Varnish", describe(sharded))
    with Setup(program, requests) as setup:
        setup.start_edges(EDGES, memory)
        report = setup.replay_trace("--control", f"http://{setup.control.address}", "--connections", CONNECTIONS)
        if sum(edge["distinct"] for edge in report["regions"][0]["edges"]) <= len(setup.trace.sizes):
            raise Failed("meridian load sent each URL to one edge, not to random ones")
        misses = setup.count_origin_requests()
        yield Row("  region cache", describe(misses), "fewer than Varnish", misses < sharded)
        yield Row("  region cache / one edge", f"{misses / single:.3f}", "at most 1.1", misses <= 1.1 * single)
        yield Row("  fetches from a peer", describe(sum_metric(setup.nodes, "edge_peer_fetches_total")))
        yield from compare_hit_ratios(setup, report, memory)


def compare_hit_ratios(setup, report, memory):
    count = setup.trace.count
    counted = sum_metric(setup.nodes, "edge_requests_total")
    yield Row("  requests in the metrics", f"{counted:,}", "each once", counted == count)
    hits = sum(sum_metric(setup.nodes, "edge_requests_total", f'cache="{hit}"') for hit in ("hit", "collapsed"))
    plan = setup.run_load("plan", setup.trace.file, "--edges", EDGES, "--memory", f"{memory}B", "--policy", "meridian",
                          "--overhead", f"{report['predicted']['overhead']}B")
    ratios = {
        "measured at the origin": 1 - setup.count_origin_requests() / count,
        "reported by `load`": report["total"]["hit_ratio"],
        "reported by Cache-Status": report["total"]["claimed_hit_ratio"],
        "reported by the metrics": hits / count,
        "predicted by `load`": report["predicted"]["hit_ratio"],
        "predicted by `load plan`": plan["region_cache"]["points"][0]["hit_ratio"],
    }
    for name, ratio in ratios.items():
        yield Row(f"  hit ratio {name}", f"{ratio:.2%}")
    points = 100 * (max(ratios.values()) - min(ratios.values()))
    yield Row("  largest difference", f"{points:.2f} points", "at most 1", points <= 1)


def measure_crowd(program):
    """The origin is stopped until the edges have all requests, so that none is a plain hit."""
    with Setup(program, [("/cold", 1024)]) as setup:
        setup.start_edges(EDGES, AMPLE_MEMORY)
        chooser = random.Random(1)
        clients = []
        for _ in range(CROWD):
            host, port = chooser.choice(setup.nodes).address.split(":")
            clients.append(setup.enter_context(socket.create_connection((host, port), PATIENCE)))
        with freeze(setup.origin):
            for client in clients:
                client.sendall(f"GET /cold HTTP/1.1\r\nHost: {HOST}\r\n\r\n".encode())
            wait_until("all clients wait", lambda: sum_metric(setup.nodes, "edge_requests_in_flight") >= CROWD)
        for client in clients:
            with http.client.HTTPResponse(client) as response:
                response.begin()
                check_response(response, setup.trace.sizes["/cold"])
        fetches = setup.count_origin_requests()
        yield Row(f"{CROWD:,} clients for a cold URL: origin requests", str(fetches), "1", fetches == 1)


def measure_hot_url(program):
    """The owner serves its own clients, which are a quarter, and the fetches of its peers."""
    count = 4_000
    with Setup(program, [("/hot", 1024)]) as setup:
        setup.start_edges(EDGES, AMPLE_MEMORY)
        deadline = time.monotonic() + 1
        first_second = itertools.takewhile(lambda _: time.monotonic() < deadline, itertools.repeat("/hot"))
        warming = fetch_all(setup, setup.nodes, first_second).total()
        owner, = (edge for edge in setup.nodes if edge.name in setup.read_origin_counts()["by"])
        before = sum_metric(setup.nodes, "edge_peer_fetches_total")
        direct = fetch_all(setup, setup.nodes, ["/hot"] * count)[owner]
        fetched = sum_metric(setup.nodes, "edge_peer_fetches_total") - before
        share = (direct + fetched) / count
        yield Row("a hot URL: requests in the first second", f"{warming:,}, {before} from the owner")
        yield Row(f"  the owner's share of the next {count:,}", f"{share:.1%}", "under 30%", share < 0.3)


def measure_growth(program):
    """Without a handover, exactly the URLs with another owner reach the origin again."""
    paths = [f"/o/{number}" for number in range(2_000)]
    with Setup(program, [(path, 1024) for path in paths]) as setup:
        setup.start_edges(EDGES, AMPLE_MEMORY)
        fetch_all(setup, setup.nodes, paths)
        before = setup.count_origin_requests()
        setup.add_edges(1, AMPLE_MEMORY, settings='shield.handover_timeout = "0s"')
        fetch_all(setup, setup.nodes[-1:], paths)
        moved = (setup.count_origin_requests() - before) / len(paths)
        yield Row("a fifth edge: URLs that change owner", f"{moved:.1%}", "17% to 23%", 0.17 <= moved <= 0.23)


def measure_failure(program, stop):
    """Clients use the other edges, as behind a load balancer. The URLs exceed the memory, so that copies do not
    hide the owner. The load goes on until well after it has left the member list."""
    sizes = {f"/o/{number}": 1024 << number % 10 for number in range(1_000)}
    chooser = random.Random(1)
    with Setup(program, list(sizes.items())) as setup:
        setup.start_edges(EDGES, 16 << 20)
        owner, *others = setup.nodes
        setup.callback(owner.process.kill)  # a stopped process ignores SIGTERM
        is_removed = threading.Event()

        def generate_paths():
            yield from chooser.choices(list(sizes), k=2_000)
            owner.process.send_signal(stop)
            deadline = time.monotonic() + PATIENCE
            while not is_removed.is_set() and time.monotonic() < deadline:
                yield chooser.choice(list(sizes))
            yield from chooser.choices(list(sizes), k=1_000)

        with concurrent.futures.ThreadPoolExecutor(1) as pool:
            load = pool.submit(send_requests, setup, others, generate_paths())
            wait_until("the owner is removed", lambda: load.done() or has_members(others), 1800, pause=0.2)
            was_loaded = not load.done()
            is_removed.set()
            counts, failures = load.result()
        if not was_loaded:
            raise Failed(f"the owner is still a member {PATIENCE} s after {stop.name}")
        failovers = sum_metric(others, "edge_peer_fetches_total", 'result="failed"')
        yield Row(f"{stop.name} of an owner: failed fetches from it", str(failovers), "some", failovers > 0)
        yield Row("  failed GETs", " ".join([f"{len(failures)} of {counts.total():,}", *failures[:1]]), "0",
                  not failures)


@contextlib.contextmanager
def freeze(server):
    server.process.send_signal(signal.SIGSTOP)
    try:
        yield
    finally:
        server.process.send_signal(signal.SIGCONT)


MEASURES = {
    "traces": lambda options: (row for trace in options.traces for row in measure_trace(options.program, trace)),
    "crowd": lambda options: measure_crowd(options.program),
    "hot": lambda options: measure_hot_url(options.program),
    "growth": lambda options: measure_growth(options.program),
    "kill": lambda options: measure_failure(options.program, signal.SIGKILL),
    "freeze": lambda options: measure_failure(options.program, signal.SIGSTOP),
}


def run_measure(name, options):
    try:
        yield from MEASURES[name](options)
    except (Failed, OSError) as failure:
        yield Row(name, str(failure), "runs to its end", False)


def print_rows(rows):
    """Returns the exit status."""
    missed = 0
    for row in rows:
        verdict = f"goal: {row.goal:20}{'ok' if row.is_met else 'MISSED'}" if row.goal else ""
        print(f"{row.name:50}{row.result:20} {verdict}".rstrip(), flush=True)
        missed += bool(row.goal) and not row.is_met
    return 1 if missed else 0


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", type=os.path.abspath)
    parser.add_argument("traces", nargs="*", metavar="trace")
    parser.add_argument("--only", nargs="+", choices=MEASURES, default=list(MEASURES))
    options = parser.parse_args()
    if "traces" in options.only and not (options.traces and servers.find("varnishd")):
        parser.error("the rows `traces` need a trace and varnishd (Debian: varnish); --only selects others")
    servers.open_more_files()
    servers.own_network()
    return print_rows(row for name in options.only for row in run_measure(name, options))


if __name__ == "__main__":
    sys.exit(main())
