"""A relay in front of an application. It records requests, and can delay or refuse them."""

import contextlib
import dataclasses
import http.client
import http.server
import threading
import time

from stage import TIMEOUT
from support import free_port

# The time at which the relay sent a response. It shows a hit in the same way for every cache.
SENT_HEADER = "X-Relayed-At"
HOP_HEADERS = {"connection", "keep-alive", "transfer-encoding"}


@dataclasses.dataclass
class Request:
    method: str
    target: str
    headers: dict[str, str]  # names in lower case
    body: bytes
    ended: float | None = None


class Forwarder(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def record_request(self) -> None:
        upload = self.rfile.read(int(self.headers.get("content-length", 0)))
        request = Request(self.command, self.path, {name.lower(): text for name, text in self.headers.items()}, upload)
        self.server.requests.append(request)
        try:
            self.forward_request(upload)
        finally:
            request.ended = time.monotonic()

    def forward_request(self, upload):
        time.sleep(self.server.delay)
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", self.server.target, TIMEOUT)) as application:
            application.putrequest(self.command, self.path, skip_host=True, skip_accept_encoding=True)
            for name, value in self.headers.items():
                application.putheader(name, value)
            application.endheaders(upload)
            response = application.getresponse()
            body = response.read()
        self.send_response_only(response.status)
        for name, value in response.getheaders():
            if name.lower() not in HOP_HEADERS:
                self.send_header(name, value)
        if body and "content-length" not in response.headers:
            self.send_header("Content-Length", len(body))
        self.send_header(SENT_HEADER, time.monotonic_ns())
        # An idle connection would outlive the start of the outage.
        self.send_header("Connection", "close")
        self.end_headers()
        with contextlib.suppress(ConnectionError):
            self.wfile.write(body)

    do_GET = do_HEAD = do_POST = do_PUT = do_PROPFIND = record_request


class Relay(http.server.ThreadingHTTPServer):
    request_queue_size = 128

    def __init__(self, target):
        super().__init__(("127.0.0.1", free_port()), Forwarder)
        self.target = target
        self.delay = 0
        self.requests = []
        threading.Thread(target=self.serve_forever, args=[0.2], daemon=True).start()

    def is_idle(self, seconds: float = 0) -> bool:
        """Whether no request has been in flight for so long."""
        limit = time.monotonic() - seconds
        return all(request.ended and request.ended <= limit for request in self.requests)

    def refuse_connections(self):
        self.shutdown()
        self.server_close()
