"""An application whose pages begin with its name. It keeps connections open, and gives GETs a TTL."""

import os
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


class Application(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    wbufsize = -1  # one packet for each response

    def do_GET(self):
        body = f"{os.environ['NAME']} {self.command} {self.path.partition('?')[0]}".encode()
        self.send_response(200)
        if self.command == "GET":
            self.send_header("Cache-Control", "max-age=3600")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def do_POST(self):
        self.do_GET()

    def log_message(self, *_):
        pass


ThreadingHTTPServer(("", 8000), Application).serve_forever()
