#!/usr/bin/env python3
"""Measures what idle edges cost a cluster from `init` with three replicas and a front door.

    tests/bench/idle.py PROGRAM [--edges 10] [--simulated 300] [--seconds 60]

It runs in a network namespace of its own, so the loopback counters hold only its traffic. The cost of an
edge is the difference between a cluster with one edge and one with `--edges` more. Simulated edges send the
requests of real ones, from this process. Needs Linux, `ip`, and root or user namespaces.
"""

import argparse
import asyncio
import contextlib
import json
import os
import random
import resource
import signal
import ssl
import statistics
import subprocess
import sys
import tempfile
import time
import urllib.request
from pathlib import Path

from servers import wait_until

MONTH = 30 * 86_400
INTERVAL = 2
OPENER = urllib.request.build_opener(urllib.request.ProxyHandler({}))


class Cluster:
    def __init__(self, program):
        self.program, self.nodes, self.ports = program, {}, {}
        self.create("control", ["init", "127.0.0.1", "--region", "iad"])
        self.token = Path("9000/secrets/read-token").read_text().strip()

    def run(self, *arguments, stdin=None):
        environment = {**os.environ, "MERIDIAN_DIR": "9000"}
        command = [self.program, *arguments, "--json"]
        ended = subprocess.run(command, input=stdin, env=environment, stdout=subprocess.PIPE, text=True, check=True)
        return json.loads(ended.stdout)

    def create(self, role, command, stdin=None):
        port = 9000 + len(self.nodes)
        public = [f"--listen=127.0.0.1:{port + 1000}", f"--https=127.0.0.1:{port + 2000}"]
        listeners = [] if role == "control" else public
        name = self.run(*command, *listeners, f"--dir={port}", f"--port={port}", stdin=stdin)["name"]
        with open(f"{name}.log", "w") as log:
            self.nodes[name] = subprocess.Popen([self.program, role, "--config", f"{port}/{role}.toml"], stderr=log)
        self.ports[name] = port
        wait_until(f"{name} is ready", lambda: OPENER.open(f"http://127.0.0.1:{port}/readyz"), tolerate=OSError)
        return name

    def add(self, role, region):
        invited = self.run("invite", role, "--region", region)
        return self.create(role, ["join", invited["url"], "--token-file=-"], invited["token"])

    def list_nodes(self, *states):
        return [node["name"] for node in self.run("node", "list")["nodes"] if node["state"] in states]

    def read_metrics(self, name):
        url = f"http://127.0.0.1:{self.ports[name]}/metrics"
        request = urllib.request.Request(url, headers={"Authorization": f"Bearer {self.token}"})
        return OPENER.open(request).read().decode()

    def count_requests(self):
        """All requests to replicas, including those between them."""
        lines = "".join(self.read_metrics(f"control-{n}") for n in (1, 2, 3)).splitlines()
        return sum(float(line.split()[-1]) for line in lines if line.startswith("control_requests_total"))

    def read_cpu(self, name):
        fields = Path(f"/proc/{self.nodes[name].pid}/stat").read_text().rsplit(")", 1)[1].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")

    def measure(self, seconds):
        """Requests, bytes and the leader's CPU seconds, each per second."""
        time.sleep(10)
        (leader,) = self.list_nodes("leader")
        requests = self.count_requests()
        sent, cpu = count_bytes(), self.read_cpu(leader)
        time.sleep(seconds)
        sent, cpu = count_bytes() - sent, self.read_cpu(leader) - cpu
        return (self.count_requests() - requests) / seconds, sent / seconds, cpu / seconds


def count_bytes():
    """The bytes of all IP packets so far."""
    line = next(line for line in Path("/proc/self/net/dev").read_text().splitlines() if "lo:" in line)
    return int(line.split(":")[1].split()[0])


def time_purge(cluster):
    time.sleep(random.uniform(0.5, 1.5))
    body = json.dumps({"tag": "a"}).encode()
    token = Path("9000/secrets/token").read_text().strip()
    url = "http://127.0.0.1:9000/v1/purges?ack=effective&timeout=10s"
    started = time.monotonic()
    receipt = json.load(OPENER.open(urllib.request.Request(url, body, {"Authorization": f"Bearer {token}"})))
    assert not receipt["edges"]["pending"], receipt
    return time.monotonic() - started


def time_failover(cluster):
    """Freezes the only edge of a region: a closed port would be noticed at once."""

    def is_usable():
        lines = cluster.read_metrics("front-1").splitlines()
        return any(line.startswith("front_") and 'region="nrt"' in line and line.endswith(" 1") for line in lines)

    wait_until("the region is usable", is_usable, tolerate=OSError)
    time.sleep(random.uniform(0, INTERVAL))
    cluster.nodes["nrt-1"].send_signal(signal.SIGSTOP)
    started = time.monotonic()
    wait_until("the region is unusable", lambda: not is_usable(), pause=0.02, tolerate=OSError)
    elapsed = time.monotonic() - started
    cluster.nodes["nrt-1"].send_signal(signal.SIGCONT)
    return elapsed


class Connection:
    def __init__(self, context, port):
        self.context, self.port, self.streams = context, port, None

    async def send(self, *request):
        try:
            return await self.send_once(*request)
        except (asyncio.IncompleteReadError, ConnectionError):  # replicas limit the age of connections
            self.streams = None
            return await self.send_once(*request)

    async def send_once(self, method, path, token, body=None):
        name = "control.meridian.internal"
        if not self.streams:
            self.streams = await asyncio.open_connection("127.0.0.1", self.port, ssl=self.context, server_hostname=name)
        reader, writer = self.streams
        body = json.dumps(body) if body else ""
        headers = f"host: {name}\r\nauthorization: Bearer {token}\r\ncontent-length: {len(body)}"
        writer.write(f"{method} {path} HTTP/1.1\r\n{headers}\r\n\r\n{body}".encode())
        head = (await reader.readuntil(b"\r\n\r\n")).decode()
        assert head.startswith("HTTP/1.1 2"), head
        _, has_length, rest = head.partition("content-length: ")
        return json.loads(await reader.readexactly(int(rest.split()[0])) or "null") if has_length else None


async def simulate_edge(cluster, context, number, leader):
    name, ports = f"sim-{number}", [9000, 9001, 9002]
    await asyncio.sleep(number * 0.03)
    pings = Connection(context, leader)
    url = f"http://edge-{number}.invalid"
    registration = {"name": name, "region": "sin", "city": "", "location": [1, 104], "url": url, "admin": url}
    registration |= {"peer_url": f"{url}:80", "region_cache": True}
    token = Path("9000/secrets/edge-token").read_text().strip()
    secret = (await pings.send("POST", "/v1/edges", token, registration))["secret"]

    async def report(connection, resource):
        counters = "active_requests requests_total hits_total stale_total errors_total attempts_total breakers_open"
        body = dict.fromkeys(f"{counters} breakers_half_open store_bytes store_entries sequence".split(), 0)
        body.update(store_capacity=1 << 28, disk={"starts": 1, "own_purges": 0, "run": 1}, problems=[], rollouts=[])
        while True:
            await asyncio.sleep(INTERVAL)
            body["sequence"] += 1
            pong = await connection.send("POST", f"/v1/edge/{name}/{resource}", secret, body)
            body.update({"cursor": pong["cursor"]} if pong else {})

    async def follow_stream(connection):
        await connection.send("GET", f"/v1/edge/{name}/stream", secret)
        while await connection.streams[0].read(65536):
            pass

    async def follow_replicas(connection, version=""):
        while True:
            version = (await connection.send("GET", f"/v1/replicas?wait={version}", cluster.token))["version"]
            await asyncio.sleep(1)

    beats = [report(Connection(context, port), "beat") for port in ports if port != leader]
    others = [follow(Connection(context, ports[number % 3])) for follow in (follow_stream, follow_replicas)]
    await asyncio.gather(report(pings, "ping"), *beats, *others)


async def measure_simulated(cluster, count, seconds):
    directory = str(cluster.ports["nrt-1"])
    context = ssl.create_default_context(cafile=f"{directory}/secrets/ca.pem")
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    context.load_cert_chain(f"{directory}/node.pem", f"{directory}/node.key")
    leader = cluster.ports[cluster.list_nodes("leader")[0]]
    edges = asyncio.gather(*(simulate_edge(cluster, context, number, leader) for number in range(count)))
    await asyncio.sleep(count * 0.03)
    _, _, cpu = await asyncio.to_thread(cluster.measure, seconds)
    healthy = await asyncio.to_thread(cluster.list_nodes, "healthy")
    assert not edges.done() and len(healthy) > count, edges
    edges.cancel()
    with contextlib.suppress(asyncio.CancelledError):
        await edges
    return cpu


def run_benchmark(options):
    cluster = Cluster(options.program)
    for region in ("fra", "nrt"):
        cluster.add("control", region)
    wait_until("three replicas vote", lambda: len(cluster.list_nodes("leader", "follower")) == 3,
               tolerate=subprocess.CalledProcessError)
    cluster.add("edge", "nrt")
    cluster.add("front", "iad")
    before = cluster.measure(options.seconds)
    for _ in range(options.edges):
        cluster.add("edge", "fra")
    after = cluster.measure(options.seconds)
    requests, sent, _ = ((late - early) / options.edges for early, late in zip(before, after, strict=True))
    print(f"cluster with one edge: {before[0]:.1f} requests/s, {before[1] * MONTH / 1e9:.1f} GB/month")
    print(f"each further edge: {requests:.2f} requests/s, {sent * MONTH / 1e9:.2f} GB/month")
    print(f"leader with {options.edges + 1} edges: {after[2]:.1%} of a core")
    purges = [time_purge(cluster) for _ in range(15)]
    print(f"effective purge: median {statistics.median(purges) * 1000:.1f} ms of 15")
    print(f"a frozen edge leaves steering after at most {max(time_failover(cluster) for _ in range(5)):.1f} s of 5")
    if options.simulated:
        cpu = asyncio.run(measure_simulated(cluster, options.simulated, options.seconds))
        print(f"leader with {options.simulated} more, simulated: {cpu:.1%} of a core")


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", type=os.path.abspath)
    parser.add_argument("--edges", type=int, default=10)
    parser.add_argument("--simulated", type=int, default=300)
    parser.add_argument("--seconds", type=int, default=60)
    parser.add_argument("--inside", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.inside:
        subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
        resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
        os.chdir(options.inside)
        return run_benchmark(options)
    # All nodes end with the namespace.
    user = [] if os.geteuid() == 0 else ["--map-root-user"]
    namespace = ["unshare", *user, "--net", "--pid", "--fork", "--kill-child", "--mount-proc"]
    with tempfile.TemporaryDirectory() as directory:
        return subprocess.run([*namespace, sys.executable, *sys.argv, "--inside", directory], check=False).returncode


if __name__ == "__main__":
    sys.exit(main())
