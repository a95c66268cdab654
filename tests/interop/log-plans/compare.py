"""Sends traffic through nginx, Caddy and an edge in a row, and plans with the log of each.

Only the edge caches. Its hit ratios follow from what the client, the origin and the edge count.
"""

import json
import os
import random
import subprocess
import sys
import tempfile
import threading
from collections import Counter
from contextlib import ExitStack, closing, suppress
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from support import TIME_SCALE, free_port, is_listening, wait_until

MERIDIAN = sys.argv[1]
TTL = 10 * TIME_SCALE
TOLERANCE = 0.02
PART = 256 << 10
FILES = {"/clip.mp4": 2 << 20, "/film.mp4": 20 << 20}

# What each log lacks, and how many of the two ratios (requests, bytes) must be right nevertheless.
LOGS = {
    "caddy.json": (set(), 2),
    "nginx.json": (set(), 2),
    "nginx-vhost.log": ({"Content-Range"}, 2),
    "edge.json": ({"Content-Range"}, 2),
    "nginx.log": ({"host", "Content-Range"}, 0),
}

# The comparison must notice each of these changes to nginx.json.
BROKEN = {
    "without hosts": ('"host"', '"other"'),
    "206 as 200": ('"status":206', '"status":200'),
    "without POSTs": ('"POST ', '"OPTIONS '),
    "without queries": ("?page", "#page"),
}

NGINX = """
daemon off; master_process off; pid nginx.pid; events {}
http {
  client_body_temp_path tmp; proxy_temp_path tmp; fastcgi_temp_path tmp; uwsgi_temp_path tmp; scgi_temp_path tmp;
  log_format vhost '$host $remote_addr - $remote_user [$time_local] "$request" $status $body_bytes_sent';
  MANUAL_FORMAT
  access_log nginx.log combined; access_log nginx-vhost.log vhost; access_log nginx.json plan;
  server {
    listen NGINX_ADDRESS;
    location / {
      proxy_pass http://CADDY_ADDRESS; proxy_http_version 1.1; proxy_buffering off;
      proxy_set_header Host $host; proxy_set_header X-Forwarded-For $remote_addr;
    }
  }
}
"""

CADDY = """{
  admin off
  auto_https off
}
:CADDY_PORT {
  bind 127.0.0.1
  log {
    output file caddy.json
  }
  reverse_proxy EDGE_ADDRESS {
    trusted_proxies 127.0.0.1/32
  }
}
"""

EDGE = """
name = "fra-1"
region = "fra"
listen = "EDGE_ADDRESS"
admin = "ADMIN_ADDRESS"
accept.trusted_proxies = ["127.0.0.1/32"]
peers = { origin-1 = "ORIGIN_ADDRESS" }
origin = [{ name = "origin-1" }]
site = [{ name = "shop", default = true, origins = ["origin-1"], preserve_host = true }]
access_log = { to = "edge.json", format = "json", queries = true }
"""

at_origin = Counter()
at_client = Counter()


def count(counter, method, status, length):
    if method == "GET" and status < 400:
        counter.update(requests=1, bytes=length)


class Origin(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def respond(self):
        status, length = 200, FILES.get(self.path, 3000 * len(self.path))
        headers = {"Cache-Control": f"max-age={TTL}", "ETag": '"1"', "Accept-Ranges": "bytes"}
        if self.path.startswith("/status/"):
            status, length, headers = int(self.path[-3:]), 9, {}
        elif self.command == "POST":
            length, headers = 2, {}
        elif self.headers["If-None-Match"]:
            status, length = 304, 0
        elif self.headers["Range"]:
            first, last = self.headers["Range"].removeprefix("bytes=").split("-")
            last = min(int(last or length), length - 1)
            headers["Content-Range"] = f"bytes {first}-{last}/{length}"
            status, length = 206, last - int(first) + 1
        count(at_origin, self.command, status, length)
        self.send_response_only(status)
        if status != 304:
            headers["Content-Length"] = length
        for name, value in headers.items():
            self.send_header(name, value)
        self.end_headers()
        if self.command != "HEAD":
            with suppress(ConnectionError):
                self.wfile.write(bytes(length))

    do_GET = do_HEAD = do_POST = respond


def send(port, method, host, path, client=2, part=None):
    headers = {"Host": f"{host}.example"}
    if part is not None:
        headers["Range"] = f"bytes={part * PART}-{(part + 1) * PART - 1}"
    with closing(HTTPConnection("127.0.0.1", port, 60 * TIME_SCALE, (f"127.0.0.{client}", 0))) as connection:
        connection.request(method, path, headers=headers)
        response = connection.getresponse()
        count(at_client, method, response.status, len(response.read()))
    want = int(path[-3:]) if path.startswith("/status/") else 200 if part is None else 206
    assert response.status == want, f"{method} {path}: {response.status}"
    return response


def send_round(port, rng, client):
    for _ in range(400):
        path = f"/p/{int(12 ** rng.random())}" + rng.choice(["", "", "?page=2", "?page=3"])
        requests = [("GET", path), ("POST", path), ("GET", "/status/404"), ("GET", "/status/500")]
        method, path = rng.choices(requests, [80, 14, 5, 1])[0]
        send(port, method, rng.choice("abc"), path)
    for host, path in [("a", "/clip.mp4"), ("b", "/clip.mp4"), ("a", "/film.mp4")]:
        for part in range(FILES[path] // PART):
            send(port, "GET", host, path, client, part)
        for part in range(rng.randrange(FILES[path] // PART)):
            send(port, "GET", host, path, client + 1, part)


def start_servers(stack, home):
    """Returns the ports by name."""
    origin = ThreadingHTTPServer(("127.0.0.1", 0), Origin)
    threading.Thread(target=origin.serve_forever, daemon=True).start()
    ports = {"origin": origin.server_port} | {name: free_port() for name in ("edge", "admin", "caddy", "nginx")}
    manual = Path("deploy/manual/guides/load-testing.md").read_text()
    nginx = NGINX.replace("MANUAL_FORMAT", manual.split("```nginx")[1].split("```")[0])
    servers = {
        "edge": (EDGE, [MERIDIAN, "edge", "--config"]),
        "caddy": (CADDY, ["caddy", "run", "--adapter", "caddyfile", "--config"]),
        "nginx": (nginx, ["nginx", "-p", home, "-e", "stderr", "-c"]),
    }
    env = os.environ | {"XDG_CONFIG_HOME": str(home), "XDG_DATA_HOME": str(home)}
    for name, (template, command) in servers.items():
        text = template.replace("CADDY_PORT", str(ports["caddy"]))
        for other, port in ports.items():
            text = text.replace(f"{other.upper()}_ADDRESS", f"127.0.0.1:{port}")
        config = home / f"{name}.conf"
        config.write_text(text)
        output = stack.enter_context((home / f"{name}.out").open("w"))
        process = stack.enter_context(subprocess.Popen([*command, config], cwd=home, env=env, stderr=output))
        stack.callback(process.terminate)
        wait_until(name, lambda port=ports[name]: is_listening(("127.0.0.1", port)), processes=[process])
    return ports


def read_fetched_bytes(admin):
    """The origin cannot count them: the edge aborts the first response for a large file."""
    with closing(HTTPConnection("127.0.0.1", admin)) as connection:
        connection.request("GET", "/metrics")
        lines = connection.getresponse().read().decode().splitlines()
    return sum(float(line.split()[-1]) for line in lines if line.startswith("edge_upstream_body_bytes_total"))


def compare(name, log, measured, ttl=TTL):
    """Returns whether each ratio is right, and what the plan says that the log lacks."""
    command = [MERIDIAN, "load", "plan", "-", "--ttl", f"{ttl}s", "--policy", "meridian", "--json"]
    plan = json.loads(subprocess.check_output(command, input=log, text=True))
    ratios = [plan["forecast"]["hit_ratio"], plan["forecast"]["byte_hit_ratio"]]
    lacks = {line.split()[1].rstrip(":") for line in plan.get("input", []) if line.startswith("no ")}
    print(f"{name:16} {ratios[0]:8.2%} {ratios[1]:8.2%}  {', '.join(sorted(lacks))}")
    return [abs(ratio - real) <= TOLERANCE for ratio, real in zip(ratios, measured, strict=True)], lacks


def check(home):
    rng = random.Random(int(os.environ.get("MERIDIAN_FUZZ_SEED") or 1))
    with ExitStack() as stack:
        ports = start_servers(stack, home)
        port = ports["nginx"]
        send_round(port, rng, client=10)
        send(port, "GET", "a", "/last")
        wait_until("expiry", lambda: "; hit" not in send(port, "HEAD", "a", "/last").headers["Cache-Status"], pause=1)
        send_round(port, rng, client=20)
        at_origin["bytes"] = read_fetched_bytes(ports["admin"])
    measured = [1 - at_origin[unit] / at_client[unit] for unit in ("requests", "bytes")]
    print(f"{'':16} requests    bytes  lacks\n{'measured':16} {measured[0]:8.2%} {measured[1]:8.2%}")
    failures = []
    for name, (want, required) in LOGS.items():
        are_right, lacks = compare(name, (home / name).read_text(), measured)
        if lacks != want or not all(are_right[:required]):
            failures.append(name)
    log = (home / "nginx.json").read_text()
    broken = [(name, log.replace(*change), TTL) for name, change in BROKEN.items()] + [("without expiry", log, 86400)]
    return failures + [name for name, text, ttl in broken if all(compare(name, text, measured, ttl)[0])]


with tempfile.TemporaryDirectory() as folder:
    try:
        failed = check(Path(folder))
    except Exception:
        for file in Path(folder).glob("*.out"):
            print(file.name, file.read_text()[-2000:], file=sys.stderr)
        raise
sys.exit(f"FAILED: {', '.join(failed)}" if failed else 0)
