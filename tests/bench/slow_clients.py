#!/usr/bin/env python3
"""Checks that 2,000 slow downloads keep a front door and an edge within the memory limits of the Helm chart.

    tests/bench/slow_clients.py target/release/meridian [NODE:PROTOCOL:FILES...]

NODE is front or edge. PROTOCOL is http1, https1, https2, or streams for 100 downloads on each connection of HTTP/2.
FILES is same, distinct or chunked. Needs curl, nginx, openssl, ss and unshare.

Cgroup version 2 charges socket buffers, but not every machine has it. So the node sees a directory of this script as
its cgroup, with the socket memory that `ss` reports. Nothing enforces the limit; the script fails if the peak exceeds
it.
"""

import asyncio
import collections
import contextlib
import json
import pathlib
import re
import resource
import socket
import ssl
import subprocess
import sys
import tempfile

from servers import free_port, wait_until

DOWNLOADS = 2000
RATE = 8 << 10
SECONDS = 10
LIMITS = {"front": 256 << 20, "edge": 768 << 20}
CASES = [
    "front:http1:same",
    "front:https1:same",
    "front:https2:same",
    "front:streams:same",
    "front:http1:chunked",
    "edge:https2:same",
    "edge:http1:distinct",
    "edge:https2:distinct",
    "edge:streams:distinct",
]
LISTENERS = """
admin = "127.0.0.1:{admin}"
tls = {{ listen = "127.0.0.1:{tls}", handshake_timeout = "5m" }}
certificate = [{{ chain = "chain.pem", key = "key.pem" }}]
"""
CONFIGS = {
    "edge": """
name = "fra-1"
region = "fra"
listen = "127.0.0.1:{plain}"
peers.origin-1 = "127.0.0.1:{nginx}"
origin = [{{ name = "origin-1" }}]
site = [{{ name = "default", default = true, origins = ["origin-1"] }}]
""",
    "front": """
name = "front-1"
listen = "127.0.0.1:0"
site = "127.0.0.1:{plain}"
replicas = ["control-1"]
peers.control-1 = "127.0.0.1:{nginx}"
probe_timeout = "1m"
""",
}
# The origin of an edge; for a front door, its replica and its edge.
NGINX = """
daemon off; master_process off; pid nginx.pid; events {{ worker_connections 8192; }}
http {{
  access_log off; sendfile on; root .; expires 1h; send_timeout 1h; default_type application/octet-stream;
  server {{
    listen 127.0.0.1:{nginx} sndbuf=64k backlog=4096;
    location /v1/edges {{ try_files /edges =404; }}
    location /chunked {{ add_after_body /edges; addition_types *; try_files /file =404; }}
  }}
}}
"""
TLS = {name: ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT) for name in ("http/1.1", "h2")}


def build_frame(kind, flags, stream, payload):
    return len(payload).to_bytes(3, "big") + bytes([kind, flags]) + stream.to_bytes(4, "big") + payload


async def read_http1(reader, writer, paths, outcomes):
    writer.write(f"GET {paths[0]} HTTP/1.1\r\nhost: localhost\r\n\r\n".encode())
    status = (await reader.readuntil(b"\r\n\r\n")).split()[1]
    outcomes[{b"200": "served", b"503": "refused"}.get(status, "failed")] += 1
    while status == b"200":
        await reader.readexactly(2 * RATE)
        await asyncio.sleep(2)


async def read_http2(reader, writer, paths, outcomes):
    window = (1 << 30).to_bytes(4, "big")
    writer.write(
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + build_frame(4, 0, 0, b"\0\4" + window) + build_frame(8, 0, 0, window)
    )
    for number, path in enumerate(paths):
        writer.write(
            build_frame(1, 5, 2 * number + 1, b"\x82\x87\x01\x09localhost\x04" + bytes([len(path)]) + path.encode())
        )
    left = len(paths)
    while left:
        head = await reader.readexactly(9)
        payload = await reader.readexactly(int.from_bytes(head[:3], "big"))
        kind = head[3]
        if kind == 1 and payload[0] == 0x88:  # HEADERS with status 200
            outcomes["served"] += 1
        elif kind == 0 and head[4] & 1:  # only an error ends this soon
            outcomes["refused" if b"503" in payload else "failed"] += 1
            left -= 1
        elif kind == 3:  # RST_STREAM
            outcomes["failed"] += 1
        await asyncio.sleep(len(payload) / RATE / len(paths))


async def download(ports, protocol, paths, outcomes):
    tls = {"http1": None, "https1": TLS["http/1.1"]}.get(protocol, TLS["h2"])
    client = socket.socket()
    client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 64 << 10)
    client.setblocking(False)
    try:
        await asyncio.get_running_loop().sock_connect(client, ("127.0.0.1", ports["tls" if tls else "plain"]))
        reader, writer = await asyncio.open_connection(
            sock=client, ssl=tls, server_hostname=tls and "localhost", limit=RATE
        )
        if tls:
            writer.transport.set_read_buffer_limits(4 * RATE)
        try:
            await (read_http1 if protocol.endswith("1") else read_http2)(reader, writer, paths, outcomes)
            await asyncio.Event().wait()  # a refused client keeps its connection
        finally:
            writer.transport.abort()
    except (OSError, EOFError):
        outcomes["failed"] += 1


def measure_memory(home, ports, pid):
    """Returns the bytes of the heap with memory files, and of socket buffers."""
    own = "sport = :{plain} or sport = :{tls} or dport = :{nginx}".format(**ports)
    listing = subprocess.check_output(["ss", "-Htmn", own], text=True)
    sockets = sum(int(size) for size in re.findall(r"[(,][rfw](\d+)", listing))
    (home / "stat").write_text(f"sock {sockets}\n")
    (home / "stat").replace(home / "cgroup/memory.stat")
    heap = int(re.search(r"RssAnon:\s*(\d+)", pathlib.Path(f"/proc/{pid}/status").read_text())[1]) << 10
    files = subprocess.run(
        ["find", f"/proc/{pid}/fd", "-lname", "/memfd:*", "-exec", "stat", "-Lc%b", "{}", "+"],
        capture_output=True,
        check=False,
    )
    return heap + 512 * sum(map(int, files.stdout.split())), sockets


async def run_clients(home, ports, pid, protocol, files):
    outcomes = collections.Counter()
    paths = [
        {"same": "/file", "distinct": f"/file?{number}", "chunked": "/chunked"}[files] for number in range(DOWNLOADS)
    ]
    each = 100 if protocol == "streams" else 1
    tasks = []
    samples = []

    async def sample():
        while True:
            samples.append(await asyncio.to_thread(measure_memory, home, ports, pid))
            await asyncio.sleep(0.05)

    sampler = asyncio.create_task(sample())
    for first in range(0, DOWNLOADS, each):
        tasks.append(asyncio.create_task(download(ports, protocol, paths[first : first + each], outcomes)))
        if first % 200 == 0:
            await asyncio.sleep(0.2)
    answered = None
    while answered != outcomes.total():  # the others wait in the backlog
        answered = outcomes.total()
        await asyncio.sleep(SECONDS)
    assert not sampler.done(), sampler.exception()
    return outcomes.copy(), max(samples, key=sum)


def run_case(program, home, case):
    role, protocol, files = case.split(":")
    ports = {name: free_port() for name in ("plain", "tls", "admin", "nginx")}
    url = f"http://127.0.0.1:{ports['nginx']}"
    edge = {
        "id": "fra-1",
        "name": "fra-1",
        "region": "fra",
        "city": "",
        "location": [50, 8],
        "url": url,
        "admin": url,
        "state": "healthy",
        "intent": "active",
        "heard_ms_ago": 0,
        "active_requests": 0,
        "requests_total": 0,
        "store_bytes": 0,
        "store_entries": 0,
    }
    (home / "edges").write_text(json.dumps({"edges": [edge]}))
    (home / "nginx.conf").write_text(NGINX.format(**ports))
    (home / "node.toml").write_text((CONFIGS[role] + LISTENERS).format(**ports))
    (home / "cgroup/memory.max").write_text(str(LIMITS[role]))
    (home / "cgroup/memory.stat").write_text("sock 0\n")
    in_cgroup = [
        "unshare",
        "--map-root-user",
        "--mount",
        "sh",
        "-c",
        'mount --bind cgroup /sys/fs/cgroup && exec "$@"',
        "sh",
    ]
    ready = ["curl", "--fail", f"http://127.0.0.1:{ports['admin']}/readyz"]
    with contextlib.ExitStack() as stack:
        log = stack.enter_context((home / "log").open("w"))
        for command in (
            ["nginx", "-p", home, "-c", "nginx.conf", "-e", "stderr"],
            [*in_cgroup, program, role, "--config", "node.toml"],
        ):
            process = stack.enter_context(subprocess.Popen(command, cwd=home, stdout=log, stderr=log))
            stack.callback(process.kill)
        wait_until(
            "the node is ready", lambda: subprocess.run(ready, capture_output=True, check=False).returncode == 0, 60
        )
        outcomes, (heap, sockets) = asyncio.run(run_clients(home, ports, process.pid, protocol, files))
    print(
        f"{case:22} peak {heap >> 20} + {sockets >> 20} MiB in sockets, of {LIMITS[role] >> 20}: {dict(outcomes)}",
        flush=True,
    )
    return heap + sockets < LIMITS[role] and outcomes["served"] > 256 and not outcomes["failed"]


def main():
    # With its default buffers, a TLS client would leave its socket unread until the send timeout.
    asyncio.sslproto.SSLProtocol.max_size = 4 * RATE
    program = pathlib.Path(sys.argv[1]).resolve()
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    with tempfile.TemporaryDirectory() as folder:
        home = pathlib.Path(folder)
        (home / "cgroup").mkdir()
        (home / "file").write_bytes(bytes(30_000_000))
        subprocess.run(
            [
                "openssl",
                "req",
                "-x509",
                "-newkey",
                "ec",
                "-pkeyopt",
                "ec_paramgen_curve:P-256",
                "-nodes",
                "-subj",
                "/CN=localhost",
                "-addext",
                "subjectAltName=DNS:localhost",
                "-keyout",
                "key.pem",
                "-out",
                "chain.pem",
            ],
            cwd=home,
            check=True,
            capture_output=True,
        )
        for name, context in TLS.items():
            context.load_verify_locations(home / "chain.pem")
            context.set_alpn_protocols([name])
        failed = [case for case in sys.argv[2:] or CASES if not run_case(program, home, case)]
    sys.exit(f"failed: {failed}" if failed else 0)


if __name__ == "__main__":
    main()
