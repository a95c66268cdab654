"""A relay before the CA that can stop an order at a certain request: what is killed then dies at this very step.

    python3 gate.py PORT CA_PORT FOLDER

FOLDER has ca.pem and ca.key, which both servers show. A file `hold` in it with `before PATH` or `after PATH` holds
the next request whose path begins so, before the CA gets it or before the client gets the answer. Then there is a file
`held`, until which is removed nothing goes on. `log` has a line for each request that the CA accepted, and for each
answer that was given.

It also tells when to renew certificates (RFC 9773), which Debian's pebble cannot: in a month, or at once if the file
`renew` has the serial number.
"""

import base64
import http.client
import json
import ssl
import sys
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

PORT, CA, FOLDER = int(sys.argv[1]), int(sys.argv[2]), Path(sys.argv[3])
OF_CONNECTION = {"connection", "transfer-encoding", "content-length"}


def decoded(text):
    return base64.urlsafe_b64decode(text + "==")  # more padding than needed is ignored


class Relay(BaseHTTPRequestHandler):
    def relay(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.hold("before")
        is_window = self.path.startswith("/renewal/")
        status, headers, content = self.window() if is_window else self.ask(body)
        if status < 300:
            self.note("accepted")
            self.hold("after")
        self.send_response_only(status)
        for name, value in headers:
            if name.lower() not in OF_CONNECTION:
                self.send_header(name, value)
        self.send_header("Content-Length", str(len(content)))
        self.send_header("Connection", "close")
        self.end_headers()
        self.wfile.write(content)
        self.note("given")

    do_GET = do_HEAD = do_POST = relay

    def ask(self, body):
        """The answer of the CA, with the fields of RFC 9773."""
        trust = ssl.create_default_context(cafile=FOLDER / "ca.pem")
        ca = http.client.HTTPSConnection("localhost", CA, context=trust, timeout=30)
        ca.putrequest(self.command, self.path, skip_host=True, skip_accept_encoding=True)
        for name, value in self.headers.items():
            ca.putheader(name, value)
        ca.endheaders(body)
        answer = ca.getresponse()
        content = answer.read()
        ca.close()
        more = {}
        if self.path == "/dir":
            more["renewalInfo"] = f"https://localhost:{PORT}/renewal"
        elif self.path == "/order-plz" and answer.status < 300:
            order = json.loads(decoded(json.loads(body)["payload"]))
            if "replaces" in order:
                more["replaces"] = order["replaces"]
        if more:
            content = json.dumps(json.loads(content) | more).encode()
        return answer.status, answer.getheaders(), content

    def window(self):
        """When to renew the certificate that the path names by its issuer and its serial number."""
        serial = decoded(self.path.rpartition(".")[2]).hex().upper().lstrip("0")
        renew = FOLDER / "renew"
        is_due = renew.exists() and renew.read_text().strip().lstrip("0") == serial
        first = time.time() + (-60 if is_due else 30 * 86400)
        times = [time.gmtime(first), time.gmtime(first + 30)]
        start, end = (time.strftime("%Y-%m-%dT%H:%M:%SZ", one) for one in times)
        content = json.dumps({"suggestedWindow": {"start": start, "end": end}}).encode()
        return 200, [("Retry-After", "21600")], content

    def hold(self, when):
        wanted = FOLDER / "hold"
        try:
            if not f"{when} {self.path}".startswith(wanted.read_text().strip()):
                return
            wanted.unlink()
        except FileNotFoundError:
            return
        (FOLDER / "held").touch()
        while (FOLDER / "held").exists():
            time.sleep(0.02)

    def note(self, what):
        with (FOLDER / "log").open("a") as log:
            log.write(f"{what} {self.path}\n")

    def log_message(self, *_):
        pass


class Server(ThreadingHTTPServer):
    daemon_threads = True

    def handle_error(self, *_):
        pass  # the client was killed


server = Server(("127.0.0.1", PORT), Relay)
tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
tls.load_cert_chain(FOLDER / "ca.pem", FOLDER / "ca.key")
# The handshake is made by the thread of the connection.
server.socket = tls.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
server.serve_forever()
