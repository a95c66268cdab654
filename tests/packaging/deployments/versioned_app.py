"""An application whose pages name its version, which is the content of a file: `versioned_app.py FILE`."""

import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path


class Application(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    wbufsize = -1  # one packet for each response

    def do_GET(self) -> None:
        is_private = self.path == "/account"
        user = self.headers["Cookie"] if is_private else "everyone"
        body = f"{Path(sys.argv[1]).read_text()} {self.path} {user}".encode()
        self.send_response(200)
        self.send_header("Cache-Control", "private" if is_private else "public, max-age=3600")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_: object) -> None:
        pass


ThreadingHTTPServer.request_queue_size = 128
ThreadingHTTPServer(("", 8000), Application).serve_forever()
