"""The origin. The test knows each of its bodies."""

import random
import threading
from collections import Counter
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from cluster import NODE

FILES = {"/large": random.randbytes(32 << 20), "/medium": random.randbytes(2 << 20)}
versions = Counter()
requests = Counter()
last_headers = {}
servers = []


def build_body(path):
    return FILES.get(path) or f"{path} in version {versions[path]}\n".encode() * 100


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        requests[self.path] += 1
        last_headers[self.path] = self.headers
        body = build_body(self.path)
        self.send_response(200)
        self.send_header("Cache-Control", "max-age=86400")
        self.send_header("ETag", f'"{hash(body)}"')
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        with suppress(ConnectionError):
            self.wfile.write(body)

    def log_message(self, *_):
        pass


def start_origin():
    servers.append(ThreadingHTTPServer((NODE, 8000), Handler))
    threading.Thread(target=servers[0].serve_forever, daemon=True).start()


@contextmanager
def stop_origin():
    server = servers.pop()
    server.shutdown()
    server.server_close()
    try:
        yield
    finally:
        start_origin()
