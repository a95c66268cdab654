#!/usr/bin/env python3
"""Measures large files through an edge with 64 MiB of memory and a disk, next to nginx with `slice 1m`.

    tests/bench/large_files.py target/release/meridian [MIB_OF_THE_LARGEST_FILE]

Needs curl and nginx. Times are only printed; it fails if the origin sends too much.
"""

import collections
import concurrent.futures
import contextlib
import http.server
import pathlib
import random
import re
import statistics
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request

from servers import free_port, wait_until

MIB = 1 << 20
BLOCK = random.Random(1).randbytes(MIB)
# The origin is this far away, behind a link of 1 Gbit/s for each connection.
LATENCY, RATE = 0.15, 125e6
EDGE = """
name = "bench-1"
region = "fra"
listen = "127.0.0.1:{edge}"
admin = "127.0.0.1:{admin}"
peers.origin-1 = "127.0.0.1:{origin}"
origin = [{{ name = "origin-1" }}]
cache.capacity = "64MiB"
disk = {{ folder = "disk", capacity = "16GiB" }}
site = [{{ name = "default", default = true, origins = ["origin-1"] }}]
"""
NGINX = """
daemon off; master_process off; pid nginx.pid; events {{}}
http {{
  access_log off; sendfile on; proxy_temp_path temp;
  proxy_cache_path cache keys_zone=files:10m;
  server {{ listen 127.0.0.1:{nginx}; location / {{
    slice 1m; proxy_cache files; proxy_cache_key $uri$slice_range; proxy_set_header Range $slice_range;
    proxy_pass http://127.0.0.1:{origin};
  }} }}
}}
"""
requests, sent = collections.Counter(), collections.Counter()


class Origin(http.server.BaseHTTPRequestHandler):
    """Serves /SIZE/NAME."""

    protocol_version = "HTTP/1.1"

    def do_GET(self):
        size = int(self.path.split("/")[1])
        wanted = re.fullmatch(r"bytes=(\d+)-(\d*)", self.headers.get("Range", ""))
        first, end = (int(wanted[1]), min(int(wanted[2] or size) + 1, size)) if wanted else (0, size)
        requests[self.path] += 1
        time.sleep(LATENCY)
        self.send_response(206 if wanted else 200)
        if wanted:
            self.send_header("Content-Range", f"bytes {first}-{end - 1}/{size}")
        for name, value in {"Accept-Ranges": "bytes", "ETag": '"1"', "Cache-Control": "max-age=3600"}.items():
            self.send_header(name, value)
        self.send_header("Content-Length", str(end - first))
        self.end_headers()
        due = time.monotonic()
        for at in range(first, end, MIB):
            piece = memoryview(BLOCK)[: end - at]
            self.wfile.write(piece)
            sent[self.path] += len(piece)
            due = max(due + len(piece) / RATE, time.monotonic())
            time.sleep(max(0, due - time.monotonic()))

    def handle(self):
        with contextlib.suppress(ConnectionError):
            super().handle()

    def log_message(self, *_):
        pass


def download(port, path, *options):
    command = ["curl", "-fsS", "-o", "/dev/null", "-w", "%{time_total}", *options, f"http://127.0.0.1:{port}{path}"]
    return float(subprocess.check_output(command))


def read_url(port, path, **headers):
    with urllib.request.urlopen(urllib.request.Request(f"http://127.0.0.1:{port}{path}", headers=headers)) as response:
        return response.read(), response.headers


@contextlib.contextmanager
def run_server(command, folder, port, path, ready=b""):
    with subprocess.Popen(command, cwd=folder, stderr=subprocess.DEVNULL) as process:
        try:
            wait_until(f"{command[0]} is ready", lambda: re.search(ready, read_url(port, path)[0]),
                       tolerate=OSError, processes=[process])
            yield
        finally:
            process.terminate()


def compare_cold(ports):
    for title, options in [("whole", []), ("second-half", ["-r", f"{12 * MIB}-"])]:
        for name in ["origin", "edge", "nginx"]:
            paths = [f"/{24 * MIB}/{title}-{name}-{run}" for run in range(3)]
            seconds = statistics.median(download(ports[name], path, *options) for path in paths)
            print(f"24 MiB, cold, {title}, {name}: {seconds:.2f} s, {requests[paths[0]]} origin requests")


def measure_seeks(port):
    size = 256 * MIB
    path = f"/{size}/seeks"

    def seek(seed):
        dice = random.Random(seed)
        for _ in range(10):
            first = dice.randrange(size)
            read_url(port, path, Range=f"bytes={first}-{first + dice.randrange(4 * MIB)}")

    with concurrent.futures.ThreadPoolExecutor(100) as pool:
        list(pool.map(seek, range(100)))
    print(f"100 clients seek 10 times in 256 MiB: the origin sent {sent[path] / size:.3f} times the file")
    assert sent[path] <= 1.1 * size


def main():
    program, size = pathlib.Path(sys.argv[1]).resolve(), int(sys.argv[2]) if sys.argv[2:] else 2048
    http.server.ThreadingHTTPServer.request_queue_size = 256
    origin = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Origin)
    threading.Thread(target=origin.serve_forever, daemon=True).start()
    ports = {"origin": origin.server_port} | {name: free_port() for name in ["edge", "admin", "nginx"]}
    port, film, huge = ports["edge"], f"/{size * MIB}/film", f"/{10240 * MIB}/huge"
    pages = [f"/20000/{number}" for number in range(20)]
    with tempfile.TemporaryDirectory() as folder:
        pathlib.Path(folder, "edge.toml").write_text(EDGE.format(**ports))
        pathlib.Path(folder, "nginx.conf").write_text(NGINX.format(**ports))
        edge = [program, "edge", "--config", "edge.toml"], folder, ports["admin"], "/metrics", rb'gate\S*"current"\S* 1'
        nginx = ["nginx", "-p", folder, "-c", "nginx.conf", "-e", "stderr"], folder, ports["nginx"], "/1/ready"
        with run_server(*edge), run_server(*nginx):
            compare_cold(ports)
            download(port, huge, "-r", "0-99")
            for page in pages * 3:
                read_url(port, page)
            direct = download(ports["origin"], film + "-direct")
            cold, again = download(port, film), download(port, film)
            print(f"{size} MiB: direct {direct:.1f} s, cold {cold:.1f} s, again {again:.1f} s")
            statuses = [read_url(port, page)[1]["Cache-Status"] for page in pages]
            assert all("; hit" in status and "disk" not in status for status in statuses), statuses
            print(f"100 bytes of 10 GiB: the origin sent {sent[huge] / MIB:.0f} MiB")
            assert sent[huge] <= 32 * MIB
            measure_seeks(port)
        with run_server(*edge):
            print(f"{size} MiB after a restart: {download(port, film):.1f} s, {requests[film]} origin requests in all")
            assert requests[film] == 1


if __name__ == "__main__":
    main()
