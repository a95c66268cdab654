"""How each row is measured: functions of a server and the options.

Each returns its `figure`, and may add `more`: further figures, by the words that follow them in the report.
"""

import contextlib
import json
import os
import resource
import socket
import ssl
import time
import urllib.request

import clients
from clients import wrk
from http2_client import PREFACE, encode_frame
from servers import BOTH_CORES, PATIENCE, Failed, wait_until

OBJECT = "/1024"


def cost(ask):
    """CPU microseconds of the server per request, while `ask` asks."""
    def measured(server, options):
        before = server.cpu_seconds()
        found = ask(server, options)
        figure = (server.cpu_seconds() - before) / found["requests"] * 1e6
        late = {f"ms {name}": found[key] / 1e3 for key, name in (("p99", "p99"), ("p999", "p99.9")) if key in found}
        return {"figure": figure, "more": {**late, **found.get("more", {})}}
    return measured


def hits(path=OBJECT, *mode, **named):
    return cost(lambda server, options: wrk(server, options.seconds, path, *(mode or ["same"]), **named))


@cost
def hits_over_http2(server, options):
    return clients.h2load(server, options.seconds, OBJECT)


@cost
def hits_over_http2_and_tls(server, options):
    return clients.h2load_over_tls(server, options.seconds, OBJECT)


@cost
def hits_on_many(server, options):
    return wrk(server, options.seconds, OBJECT, "any", options.objects)


def count_origin_requests(server):
    with urllib.request.urlopen(f"http://{server.origin.address}/count", timeout=PATIENCE) as response:
        return int(response.read())


def forwarded(path, mode):
    """Requests that must all reach the origin."""
    def send(server, options):
        before = count_origin_requests(server)
        found = wrk(server, options.seconds, path, mode, f"{time.monotonic_ns():x}")
        reached = count_origin_requests(server) - before
        if reached < found["requests"]:
            raise Failed(f"{server.name}: {reached} of {found['requests']} requests reached the origin")
        return found
    return send


def decided(decision):
    return cost(lambda server, options: wrk(server, options.seconds, decision.path_for(server), "same"))


def handshakes(kind):
    return cost(lambda server, options: json.loads(clients.on_client_core(
        options.binaries / "examples" / "bench", "handshakes", server.https, OBJECT, server.certificate.chain,
        options.seconds, kind)))


def two_threads(server, options):
    """Hits at two serving threads, and right before them at one. Servers and client may use both cores."""
    one, two = (hits(threads=2, core=BOTH_CORES)(each, options)["figure"] for each in (server.twin, server))
    return {"figure": two, "more": {"us with one thread": one, "times that": two / one}}


def open_loop(server, options):
    """The p99.9 of hits that come at random times, at 70 % of the rate that this client gets from this server."""
    def ask(requests, *more):
        return clients.meridian_load(options.binaries / "meridian", server, OBJECT, requests, *more)
    rate = 0.7 * ask(options.objects // 2)["requests_per_second"]
    late = ask(max(1, int(rate * options.seconds)), "--rate", int(rate))["latency_seconds"]
    return {"figure": late["p99_9"] * 1e3, "more": {"requests/s": rate, "ms p50": late["p50"] * 1e3}}


def generator(other, ask, **protocol):
    """CPU microseconds per request of `meridian load`, and of the `other` client for as many requests."""
    def spent(ask):
        before = sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])
        requests = ask()["requests"]
        return requests, (sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2]) - before) / requests * 1e6

    def measured(server, options):
        requests, of_other = spent(lambda: ask(server, options.seconds, OBJECT))
        program = server.command[3]  # behind `taskset`
        _, own = spent(lambda: clients.meridian_load(program, server, OBJECT, requests, **protocol))
        return {"figure": own, "more": {f"us {other}": of_other}}
    return measured


def store_many(server, options):
    """Stores many objects; memory of each, beyond its bytes."""
    before = server.memory()
    clients.each_once(server, (f"{OBJECT}/{n}" for n in range(options.objects)))
    server.has_many = True
    time.sleep(0.5)  # what is done a moment later belongs to it
    return {"figure": (server.memory() - before) / options.objects - 1024}


def http2_request(address):
    """The preface, empty settings, and a GET on stream 1 (RFC 9113, RFC 7541)."""
    fields = bytes([0x82, 0x86, 0x04, len(OBJECT)]) + OBJECT.encode() + bytes([0x01, len(address)]) + address.encode()
    return PREFACE + encode_frame(4, 0, 0) + encode_frame(1, 5, 1, fields), encode_frame(4, 1, 0)


def idle(protocol):
    """Opens many connections, with one request on each; memory of each."""
    def measured(server, options):
        address = {"http1": server.address, "http2": server.http2}.get(protocol, server.https)
        host, port = address.split(":")
        request, last = f"GET {OBJECT} HTTP/1.1\r\nHost: {address}\r\n\r\n".encode(), b""
        if protocol.endswith("http2"):
            request, last = http2_request(address)
        trusting = protocol.startswith("tls") and ssl.create_default_context(cafile=server.certificate.chain)
        if protocol == "tls-http2":
            trusting.set_alpn_protocols(["h2"])
        count = options.connections // (5 if trusting else 1)  # handshakes take their time
        before, open_ones = server.memory(), []
        try:
            for _ in range(count):
                one = socket.create_connection((host, int(port)), timeout=PATIENCE)
                one.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                open_ones.append(trusting.wrap_socket(one, server_hostname=host) if trusting else one)
                exchange(server, open_ones[-1], request, last)
            time.sleep(2)  # a connection is idle after a moment of silence
            return {"figure": (server.memory() - before) / count}
        finally:
            for one in open_ones:
                one.close()
    return measured


def exchange(server, connection, request, last):
    connection.sendall(request)
    got = 0
    while got < 1024:
        came = connection.recv(65536)
        if not came:
            raise Failed(f"{server.name} closed a connection after {got} bytes")
        got += len(came)
    connection.sendall(last)


def herd(server, options):
    """A crowd asks for one cold object; milliseconds from the origin's first byte to the clients'."""
    origin = server.origin.process
    path = f"/herd/{time.monotonic_ns():x}"
    print(server.address, path, options.connections, file=origin.stdin, flush=True)
    if origin.stdout.readline() != "asked\n":
        raise Failed(f"{server.name}: the crowd did not ask: if --binaries is older than this file, build them again")
    time.sleep(1)  # for the cache to read what all have asked: none tells when it has
    print(file=origin.stdin, flush=True)
    found = json.loads(origin.stdout.readline())
    if found.pop("answered") != options.connections:
        raise Failed(f"{server.name}: not all of the crowd were answered: {found}")
    return {"figure": found["last"], "more": {"fetches": found["fetches"], "ms to the first answer": found["first"]}}


def store_on_disk(server, paths):
    """Requests each of these once, and waits until they are written."""
    clients.each_once(server, paths)
    wait_until("the disk is written", server.is_written, 1800, pause=0.005)
    os.sync()  # or the kernel writes them during the first round


def store_small_files(server, options):
    store_on_disk(server, (f"/{(n % 16 + 1) * 1024}/{n}" for n in range(options.objects)))


def store_large_files(server, options):
    store_on_disk(server, (f"/{1 << 20}/{n}" for n in range(options.objects // 200)))
    large_files(server, options)  # the edge checks each body when it reads it for the first time


def from_memory_of_system(ask):
    """Reads the files of the server before each round: a machine may take back pages that were not used for a while."""
    def measured(server, options):
        room = bytearray(1 << 20)
        for folder, _, names in os.walk(server.folder):
            for name in names:
                with contextlib.suppress(FileNotFoundError), open(f"{folder}/{name}", "rb", buffering=0) as file:
                    while file.readinto(room):
                        pass
        return cost(ask)(server, options)
    return measured


@from_memory_of_system
def small_files(server, options):
    return wrk(server, options.seconds, "/", "sizes", options.objects)


@from_memory_of_system
def large_files(server, options):
    return wrk(server, options.seconds, f"/{1 << 20}", "any", options.objects // 200)


def know(server, options):
    """Kills a server with many objects on disk; milliseconds from its start until it knows them."""
    store_on_disk(server, (f"/1024/known-{n}" for n in range(options.known)))
    server.crash()
    wait_until("the disk is read", server.knows_its_disk, 1800, pause=0.005)
    took = time.monotonic() - server.began
    if not server.admin:
        return {"figure": (took - 60) * 1e3}  # nginx begins to read its folder a minute after its start
    urls, index = (server.metrics(name) for name in ("edge_disk_urls", "edge_disk_index_bytes"))
    return {"figure": took * 1e3,
            "more": {"ms of processor time": server.cpu_seconds() * 1e3, "bytes of memory for each URL": index / urls}}


def survive(server, options):
    """Asks for popular objects for a while, kills the server, and goes on for as long: points of the hit ratio that
    this costs."""
    def ratio():
        before = [server.metrics("edge_requests_total", cache) for cache in ('cache="hit"', "")]
        wrk(server, options.after, OBJECT, "popular", options.objects)
        after = [server.metrics("edge_requests_total", cache) for cache in ('cache="hit"', "")]
        hits, all_of_them = (late - early for early, late in zip(before, after))
        return hits / all_of_them * 100
    wait_until("the admin listener responds", server.disk, pause=0.005)  # it listens for operators a moment after clients
    ratio()  # from an empty store on
    before = ratio()
    server.crash()
    wait_until("the admin listener responds", server.disk, pause=0.005)  # its metrics are there, too
    after = ratio()
    return {"figure": before - after, "more": {"% hits before": before}}


def start(server, _options):
    return {"figure": server.started_in * 1e3}
