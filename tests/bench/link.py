#!/usr/bin/env python3
"""Times 15 MiB over a link of 100 ms and 500 Mbit/s, at each hop and in both directions, next to nginx and Caddy.

    tests/bench/link.py target/release/meridian [--install] [--only REGEX]

Each case starts new servers and opens their connections with a small request. The first transfer then includes slow
start; the second figure is the better of the next two. Fails if a time exceeds 1.2 times that of the best peer.

Needs root for a network of its own, and cc, ip and openssl. Not every kernel has netem, so link.c delays the packets.
"""

import argparse
import concurrent.futures
import contextlib
import dataclasses
import importlib
import itertools
import json
import math
import pathlib
import queue
import random
import re
import subprocess
import sys
import tempfile
import time

from peers import CONDA_PREFIX, PEERS
from servers import Failed, find, is_listening, own_network, wait_until

BODY = random.Random(1).randbytes(15 << 20)
GOAL = 1.2
LOCAL = "127.0.0.1"
PORTS = itertools.count(10_000)  # the network is private
ORIGIN_PORTS = {"http": 8000, "h1": 8001, "h2": 8001}
CURL_VERSIONS = {"h1": 2, "h2": 3, "h3": 30}
CLIENT_LIBRARY = CONDA_PREFIX.with_name("bench-client")  # libcurl with HTTP/3
NGINX = """
user root; daemon off; master_process off; pid nginx.pid; error_log stderr; events {{}}
http {{
  access_log off; client_max_body_size 0; http2 on; ssl_certificate ../chain.pem; ssl_certificate_key ../key.pem;
  client_body_temp_path body; proxy_temp_path temp; fastcgi_temp_path temp; scgi_temp_path temp; uwsgi_temp_path temp;
  {}
}}
"""
# It is also the replica of front doors. Only as a proxy does nginx read a whole upload before it responds.
ORIGIN = """server {
  listen 8000; listen 8001 ssl; root ..; default_type application/octet-stream;
  location / { add_header Cache-Control no-store; try_files /file =404; }
  location ~ ^/(miss|range) { expires 1h; try_files /file =404; }
  location /small { add_header Cache-Control no-store; return 200; }
  location /up { proxy_pass http://127.0.0.1:8000/small; proxy_pass_request_body off;
    proxy_set_header Content-Length 0; }
  location /v1/edges { try_files /edges =404; }
}"""
EDGES = {
    "edges": [
        {
            "id": "fra-1",
            "name": "fra-1",
            "region": "fra",
            "city": "",
            "location": [50, 8],
            "url": f"http://{LOCAL}:1",
            "admin": f"http://{LOCAL}:1",
            "state": "healthy",
            "intent": "active",
            "heard_ms_ago": 0,
            "active_requests": 0,
            "requests_total": 0,
            "store_bytes": 0,
            "store_entries": 0,
        }
    ]
}


@dataclasses.dataclass(frozen=True)
class Case:
    hop: str  # the one that is long
    client: str
    origin: str
    transfer: str

    def __str__(self):
        return " | ".join(dataclasses.astuple(self))


def list_cases():
    both = ["down", "up"]
    groups = [
        (["client-edge", "edge-origin"], CURL_VERSIONS, ["h1", "h2"], both),
        (["edge-origin"], ["h2"], ["http"], both),
        (["edge-origin"], ["h2"], ["h1", "h2"], ["miss", "range"]),
        (["client-front"], CURL_VERSIONS, ["http"], both),
        (["front-edge"], ["h2"], ["http"], both),
        (["edge-shield"], ["h2"], ["http"], ["miss"]),
    ]
    return [Case(*values) for group in groups for values in itertools.product(*group)]


class Servers(contextlib.ExitStack):
    """The processes of one measurement. The `start_` methods return the port for clients."""

    def __init__(self, home):
        super().__init__()
        self.home = home

    def launch(self, command, config, port):
        folder = pathlib.Path(tempfile.mkdtemp(dir=self.home))
        (folder / "config").write_text(config)
        with (folder / "log").open("w") as log:
            process = subprocess.Popen(
                [*command, folder / "config"], cwd=folder, env={"HOME": folder}, stdout=log, stderr=log
            )
        self.callback(process.wait)
        self.callback(process.kill)
        try:
            wait_until("it listens", lambda: is_listening((LOCAL, port)), pause=0.02, processes=[process])
        except Failed as failure:
            raise Failed(f"{failure}\n{(folder / 'log').read_text()}") from None
        return port

    def launch_nginx(self, servers, port):
        return self.launch([PEERS["nginx"].locate(), "-p", ".", "-e", "stderr", "-c"], NGINX.format(servers), port)

    def launch_node(self, program, role, config):
        port = next(PORTS)
        return self.launch(
            [program, role, "--config"],
            config
            + f"""
admin = "{LOCAL}:0"
tls = {{ listen = "0.0.0.0:{port}", http3 = true }}
certificate = [{{ chain = "../chain.pem", key = "../key.pem" }}]
""",
            port,
        )

    def start_nginx(self, host, protocol):
        port = next(PORTS)
        return self.launch_nginx(
            f"""
upstream origin {{ server {host}:{ORIGIN_PORTS[protocol]}; keepalive 4; }}
server {{ listen {port} ssl; location / {{
  proxy_pass {"http" if protocol == "http" else "https"}://origin; proxy_http_version {2 if protocol == "h2" else 1.1};
}} }}""",
            port,
        )

    def start_caddy(self, host, protocol):
        port = next(PORTS)
        return self.launch(
            [PEERS["Caddy"].locate(), "run", "--adapter", "caddyfile", "--config"],
            f"""{{
admin off
auto_https off
}}
https://:{port} {{
tls ../chain.pem ../key.pem
reverse_proxy {host}:{ORIGIN_PORTS[protocol]} {{
transport http {{
versions {2 if protocol == "h2" else 1.1}
{"" if protocol == "http" else "tls_trust_pool file ../chain.pem"}
}}
}}
}}""",
            port,
        )

    def start_meridian(self, program, case, far):
        def find_host(hop):
            return far if case.hop == hop else LOCAL

        def launch_edge(name, port, more="", shield=""):
            tls = (
                ""
                if case.origin == "http"
                else f', tls = {{ roots = "../chain.pem", http2 = {json.dumps(case.origin == "h2")} }}'
            )
            return self.launch_node(
                program,
                "edge",
                f"""
name = "{name}"
region = "fra"
listen = "0.0.0.0:{port}"
cores = 1
peers.origin-1 = "{find_host("edge-origin")}:{ORIGIN_PORTS[case.origin]}"
origin = [{{ name = "origin-1"{tls} }}, {shield}]
site = [{{ name = "default", default = true, origins = ["origin-1"] }}]
{more}""",
            )

        inner = next(PORTS)
        secret = 'shield.secret_file = "../secret"'
        if case.hop == "edge-shield":
            launch_edge("fra-2", inner, secret)
            return launch_edge(
                "fra-1",
                next(PORTS),
                f'{secret}\nshield.nodes = ["fra-2"]\npeers.fra-2 = "{far}:{inner}"',
                '{ name = "fra-2" }',
            )
        edge = launch_edge("fra-1", inner, secret if "front" in case.hop else "")
        if "front" not in case.hop:
            return edge
        return self.launch_node(
            program,
            "front",
            f"""
name = "front-1"
listen = "{LOCAL}:0"
site = "0.0.0.0:{next(PORTS)}"
secret_file = "../secret"
replicas = ["control-1"]
peers = {{ control-1 = "{LOCAL}:8000", fra-1 = "{find_host("front-edge")}:{inner}" }}
""",
        )


def time_transfers(home, case, address):
    library = importlib.import_module("curl_cffi")
    option, info = library.CurlOpt, library.CurlInfo
    with contextlib.closing(library.Curl(cacert=str(home / "chain.pem"))) as curl:
        curl.setopt(option.HTTP2_SETTINGS, "2:0;4:6291456")  # the windows of Chrome
        curl.setopt(option.HTTP2_WINDOW_UPDATE, 15663105)

        def send(kind, number=0):
            lengths = []
            curl.setopt(option.URL, f"https://{address}/{kind}{number}")
            curl.setopt(option.PROXY, "")
            curl.setopt(option.TIMEOUT, 30)
            curl.setopt(option.HTTP_VERSION, CURL_VERSIONS[case.client] + (case.client == "h3"))  # without a fallback
            curl.setopt(option.HTTPHEADER, [b"Range: bytes=0-" if kind == "range" else b"Expect:"])
            curl.setopt(option.WRITEFUNCTION, lambda data: lengths.append(len(data)) or len(data))
            if kind == "up":
                curl.setopt(option.POSTFIELDS, BODY)
                curl.setopt(option.POSTFIELDSIZE, len(BODY))
            started = time.monotonic()
            curl.perform()
            found = (
                curl.getinfo(info.RESPONSE_CODE),
                curl.getinfo(info.HTTP_VERSION),
                sum(lengths) + curl.getinfo(info.SIZE_UPLOAD_T),
            )
            if found != (
                206 if kind == "range" else 200,
                CURL_VERSIONS[case.client],
                0 if kind == "small" else len(BODY),
            ):
                raise Failed(f"status, version and bytes are {found}")
            return time.monotonic() - started

        wait_until("the servers are ready", lambda: send("small"), seconds=10, tolerate=Failed)
        first, *later = (send(case.transfer, number) for number in range(3))
        return first, min(later)


def measure_case(home, program, case, links):
    far = links.get()
    # A peer is one proxy, with the link on the same side.
    host, upstream = (far, LOCAL) if case.hop.startswith("client") else (LOCAL, far)
    starts = {
        "Meridian": lambda servers: servers.start_meridian(program, case, far),
        "nginx": lambda servers: servers.start_nginx(upstream, case.origin),
        "Caddy": lambda servers: servers.start_caddy(upstream, case.origin),
    }
    if case.client == "h3":
        del starts["nginx"]  # this build has no HTTP/3
    times = {}
    try:
        for name, start in starts.items():
            with Servers(home) as servers:
                address = f"{host}:{start(servers)}"
                try:
                    times[name] = time_transfers(home, case, address)
                except (Failed, importlib.import_module("curl_cffi").CurlError) as error:
                    print(f"{case}, {name}: {error}", file=sys.stderr)
                    times[name] = math.inf, math.inf
    finally:
        links.put(far)
    return times


def run(*command):
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL)


def create_links(servers, count):
    """Returns the address at the far end of each link."""
    pathlib.Path("/proc/sys/net/ipv4/tcp_no_metrics_save").write_text("1")  # no case learns from another
    run("cc", "-O2", "-o", servers.home / "link", pathlib.Path(__file__).with_suffix(".c"))
    links = queue.Queue()
    for number in range(count):
        device = f"link{number}"
        run(find("ip"), "tuntap", "add", device, "mode", "tun")
        run(find("ip"), "address", "add", f"10.0.{number}.1/24", "dev", device)
        run(find("ip"), "link", "set", device, "txqueuelen", "20000", "up")
        servers.callback(servers.enter_context(subprocess.Popen([servers.home / "link", device, "50", "500"])).kill)
        links.put(f"10.0.{number}.2")
    return links


def write_files(home, addresses):
    (home / "file").write_bytes(BODY)
    (home / "edges").write_text(json.dumps(EDGES))
    (home / "secret").write_text("only-for-this-benchmark")
    (home / "secret").chmod(0o600)
    run("openssl", "ecparam", "-genkey", "-noout", "-name", "prime256v1", "-out", home / "key.pem")
    run(
        "openssl",
        "req",
        "-x509",
        "-subj",
        "/CN=bench",
        "-key",
        home / "key.pem",
        "-out",
        home / "chain.pem",
        "-addext",
        "basicConstraints=critical,CA:FALSE",
        "-addext",
        "subjectAltName=" + ",".join(f"IP:{one}" for one in addresses),
    )


def install():
    if missing := [PEERS[name].package for name in ("nginx", "Caddy") if not PEERS[name].locate()]:
        run(
            "micromamba",
            "install" if CONDA_PREFIX.exists() else "create",
            "--yes",
            "--prefix",
            CONDA_PREFIX,
            "--channel",
            "conda-forge",
            *missing,
        )
    if not CLIENT_LIBRARY.exists():
        run(sys.executable, "-m", "pip", "install", "--target", CLIENT_LIBRARY, "curl_cffi==0.18.*")


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("program", type=pathlib.Path)
    parser.add_argument(
        "--install", action="store_true", help="install the peers and the client, with micromamba and pip"
    )
    parser.add_argument("--only", default="", metavar="REGEX", help="the rows that match")
    parser.add_argument("--jobs", type=int, default=3, help="concurrent cases, each with its own link (3)")
    options = parser.parse_args()
    if options.install:
        install()
    if not (CLIENT_LIBRARY.exists() and PEERS["nginx"].locate() and PEERS["Caddy"].locate()):
        raise Failed("a peer or the client is missing: use --install")
    if not own_network():
        raise Failed("cannot create a network: this needs root and ip")
    sys.path.insert(0, str(CLIENT_LIBRARY))
    cases = [case for case in list_cases() if re.search(options.only, str(case))]
    missed = 0
    with tempfile.TemporaryDirectory() as folder, Servers(pathlib.Path(folder)) as servers:
        links = create_links(servers, options.jobs)
        write_files(servers.home, [LOCAL, *links.queue])
        servers.launch_nginx(ORIGIN, ORIGIN_PORTS["http"])
        pool = servers.enter_context(concurrent.futures.ThreadPoolExecutor(options.jobs))
        print(
            "| long hop | client | origin | transfer | Meridian | nginx | Caddy | ratio |\n"
            + "| --- " * 4
            + "| ---: " * 4
            + "|"
        )
        results = pool.map(lambda case: measure_case(servers.home, options.program.resolve(), case, links), cases)
        for case, times in zip(cases, results, strict=True):
            ratios = [ours / min(others) for ours, *others in zip(*times.values(), strict=True)]
            missed += not all(0 < ratio <= GOAL for ratio in ratios)
            cells = [times["Meridian"], times.get("nginx", []), times["Caddy"], ratios]
            print(
                f"| {case} |",
                " | ".join("; ".join(f"{value:.2f}" for value in cell) for cell in cells),
                "|",
                flush=True,
            )
    if missed:
        raise Failed(f"{missed} of {len(cases)} rows failed, or exceed {GOAL} times the best peer")


if __name__ == "__main__":
    try:
        main()
    except Failed as error:
        sys.exit(f"tests/bench/link.py: {error}")
