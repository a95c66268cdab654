#!/usr/bin/env python3
"""Measures an edge with `origin = "./public"`, and the origin server, next to nginx with `root`.

    tests/bench/directory.py target/release/meridian [first-byte] [stalled]

Needs nginx, and prints the table of the manual. Times are only printed; it fails if a request fails, or if
stalled downloads exceed the memory limit.
"""

import contextlib
import os
import pathlib
import socket
import statistics
import sys
import tempfile
import time

from servers import PATIENCE, Failed, Server, find, free_port, open_more_files, own_network

KIB, MIB, GIB = 1 << 10, 1 << 20, 1 << 30
DOWNLOADS, MEMORY_LIMIT = 1000, 256 * MIB
NODE = 'name = "bench-1"\nregion = "fra"\nlisten = "{address}"\nadmin = "127.0.0.1:0"\n'
CONFIGS = {
    "edge": NODE + """
cores = 1
memory.limit = "{limit}B"
cache.capacity = "64MiB"
[[site]]
name = "bench"
default = true
origin = "{root}"
""",
    "origin": NODE + 'content.folder = "{root}"\nlimits.send_timeout = "10m"\n',
    "nginx": """
daemon off; master_process off; pid nginx.pid; events {{ worker_connections 4096; }}
http {{
  access_log off; sendfile on; tcp_nopush on; keepalive_requests 1000000;
  server {{ listen {address}; root {root}; }}
}}
""",
}


def start_server(name, program, root):
    address, config = f"127.0.0.1:{free_port()}", root.with_name(f"{name}.conf")
    config.write_text(CONFIGS[name].format(address=address, root=root, limit=MEMORY_LIMIT))
    if name == "nginx":
        return Server(name, [find("nginx"), "-p", root.parent, "-c", config, "-e", "stderr"], address)
    return Server(name, [program, name, "--config", config], address)


def create_sparse(path, size):
    """Its start is in the page cache, so that no server waits for the kernel to read ahead."""
    path.write_bytes(bytes(min(size, 64 * KIB)))
    os.truncate(path, size)


def connect(server):
    connection = socket.socket()
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4 * KIB)
    connection.settimeout(PATIENCE)
    connection.connect(("127.0.0.1", int(server.address.split(":")[1])))
    return connection


def read_first_byte(connection, path):
    """Returns the seconds until the body starts."""
    start, received = time.perf_counter(), b""
    connection.sendall(f"GET {path} HTTP/1.1\r\nHost: bench\r\n\r\n".encode())
    while not received.partition(b"\r\n\r\n")[2] and (chunk := connection.recv(KIB)):
        received += chunk
    if not received.startswith(b"HTTP/1.1 200"):
        raise Failed(f"{path}: {received}")
    return time.perf_counter() - start


def print_row(title, figures, digits):
    print(f"| {title} |", *(f"{figure:.{digits}f} |" for figure in figures), flush=True)


def measure_first_byte(servers, root):
    times = {size: [[] for _ in servers] for size in [4 * KIB, 4 * GIB]}
    for number in range(31):
        for size, columns in times.items():
            create_sparse(root / f"{size}-{number}.mp4", size)
            for server, column in zip(servers, columns, strict=True):
                with connect(server) as connection:
                    time.sleep(0.05)  # until the file's time is reliable, and the last download has ended
                    column.append(read_first_byte(connection, f"/{size}-{number}.mp4") * 1e3)
    for title, columns in zip(["4 KiB", "4 GiB"], times.values(), strict=True):
        print_row(f"first byte of a new file of {title}, ms", map(statistics.median, columns), 2)


def measure_stalled(servers, root):
    sizes = [6 * MIB, 30 * MIB, GIB]  # an edge caches only some of these
    for size in sizes:
        create_sparse(root / f"{size}.mp4", size)
    peaks = []
    for server in servers:
        with contextlib.ExitStack() as downloads:
            for number in range(DOWNLOADS):
                read_first_byte(downloads.enter_context(connect(server)), f"/{sizes[number % 3]}.mp4?{number}")
            samples = []
            for _ in range(10):
                samples.append(server.memory())
                time.sleep(0.3)
            peaks.append(max(samples))
    print_row(f"{DOWNLOADS:,} stalled downloads, MiB", (peak / MIB for peak in peaks), 0)
    if max(peaks) > MEMORY_LIMIT:
        raise Failed(f"stalled downloads take more than {MEMORY_LIMIT // MIB} MiB")


def main():
    program = pathlib.Path(sys.argv[1]).resolve()
    parts = {"first-byte": measure_first_byte, "stalled": measure_stalled}
    open_more_files()
    own_network()
    print("| | edge | origin server | nginx |\n| --- | ---: | ---: | ---: |")
    for part in sys.argv[2:] or parts:
        with tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as running:
            root, servers = pathlib.Path(folder, "public"), []
            root.mkdir()
            for name in CONFIGS:
                servers.append(start_server(name, program, root))
                running.callback(servers[-1].end)
            parts[part](servers, root)


if __name__ == "__main__":
    main()
