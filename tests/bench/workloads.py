"""Rows with the traffic of real sites: browsers, compressed pages, downloads and directories. The origin is nginx.

Each row first compares one response with its file. Each round then checks the protocol, the statuses, the bytes, the
requests at the origin and the access log.
"""

import gzip
import os
import random
import re
import subprocess
import time
import typing
import urllib.request

import browser
import clients
from decisions import Decision
from peers import PEERS
from servers import CLIENT_CORE, CURVE, PATIENCE, Certificate, Failed, Server, free_port, wait_until

KIB, MIB = 1 << 10, 1 << 20
GZIP = (("accept-encoding", "gzip"),)
# nginx gets the bypass rules of the preset, but does not have to remove cookies.
PRESET = Decision(
    "preset",
    meridian_site='preset = "wordpress"',
    nginx=r"""
    map $http_cookie $has_login {
        ~wordpress_(logged_in|sec|no_cache)|wp-(post|reset)pass|comment_author|woocommerce_|edd_items|PHPSESSID 1;
    }
    map $uri $is_private {
        ~/wp-(admin|json)(/|$)|/(wp-[a-z-]+|xmlrpc)\.php|^/(cart|basket|checkout|my-account|wc-api)(/|$) 1;
    }
    map $args $has_action { ~(^|&)(preview|unapproved|_wpnonce|rest_route|add-to-cart|wc-ajax|wc-api)(=|&|$) 1; }
    map $http_accept $is_api { ~*json|markdown 1; }""",
    nginx_location="""
            proxy_cache_bypass $has_login $is_private $has_action $is_api;
            proxy_no_cache $has_login $is_private $has_action $is_api;""",
)
COMPRESSION = Decision("compression", meridian_site="compression.uncacheable = true",
                       nginx_location="gzip on; gzip_comp_level 6; gzip_vary on;")
# Without this, nginx would copy large bodies to files in steps of 4 KiB, at three times the cost, and make the requests
# for one URL wait for each other. A buffer of 1 MiB makes it fastest.
DOWNLOADS = Decision("downloads", meridian='when.path = ["/private/*"]\nbypass = true',
                     nginx="map $uri $is_private { ~^/private/ 1; }",
                     nginx_location="""
            proxy_cache_bypass $is_private; proxy_buffering off; proxy_buffer_size 1m; proxy_buffers 4 1m;
            client_max_body_size 0; client_body_buffer_size 1m; proxy_request_buffering off;""")
# Meridian has no rule. nginx needs one, or it would make the requests for one URL wait for each other.
SESSIONS = Decision("sessions", nginx_location="proxy_cache_bypass $cookie_sessionid;")
SETUPS = {
    "tls-sessions": {"decides": SESSIONS},
    "tls-preset": {"decides": PRESET, "logs": True},
    "tls-compression": {"decides": COMPRESSION},
    "tls-ranges": {},
    "tls-downloads": {"decides": DOWNLOADS},
    "https-origin": {"decides": DOWNLOADS, "origin_kind": "https"},
    "directory": {"decides": DOWNLOADS, "origin_kind": "directory"},
}


class Workload(typing.NamedTuple):
    title: str
    setup: str
    path: str
    size: int  # of the file
    rate: int  # requests for each second of a round
    headers: tuple = ()
    http2: bool = False  # over TLS; else cleartext HTTP/1.1
    status: int = 200
    part: slice = slice(None)  # of the file, which the client gets
    is_compressed: bool = False
    source: str = "cache"  # or "origin", "miss" (the origin, for a new URL each time) or "directory"
    upload: int = 0  # bytes of a POST


USUAL = Workload("the usual request", "tls-preset", browser.PATH, 4 * KIB, 20_000, browser.HTTP2_HEADERS, http2=True,
                 is_compressed=True)
NOT_MODIFIED = USUAL._replace(title="304 to a browser", status=304, part=slice(0), is_compressed=False)
WORKLOADS = {
    "usual": USUAL,
    "usual-15kB": USUAL._replace(title="the usual request, 15 kB", path="/blog/long-page/", size=60_000),
    "304": NOT_MODIFIED,
    "304-http1": NOT_MODIFIED._replace(title="304 to a browser, HTTP/1.1", headers=browser.HTTP1_HEADERS, http2=False),
    "range": Workload("range of 1 MiB from the cache", "tls-ranges", "/video.bin", 8 * MIB, 1500,
                      (("range", f"bytes={MIB}-{2 * MIB - 1}"),), status=206, part=slice(MIB, 2 * MIB)),
    "page-miss": Workload("miss of a 60 kB page, compressed", "tls-compression", "/page/", 60_000, 300, browser.HEADERS,
                          http2=True, is_compressed=True, source="miss"),
    "page-dynamic": Workload("gzip of a chunked 60 kB page", "tls-compression", "/private/chunked/", 60_000, 300, GZIP,
                             is_compressed=True, source="origin"),
    "user-page": Workload("page of a logged-in user, 15 kB", "tls-sessions", "/private/account/", 15_000, 10_000,
                          browser.USER_HEADERS, http2=True, source="origin"),
    "https-16KiB": Workload("uncacheable 16 KiB, HTTPS origin", "https-origin", "/private/small.bin", 16 * KIB, 5000,
                            source="origin"),
    "https-8MiB": Workload("uncacheable 8 MiB, HTTPS origin", "https-origin", "/private/large.bin", 8 * MIB, 48,
                           source="origin"),
    "http-8MiB": Workload("uncacheable 8 MiB, clear text", "tls-downloads", "/private/large.bin", 8 * MIB, 96,
                          source="origin"),
    "chunked-8MiB": Workload("uncacheable 8 MiB, chunked", "tls-downloads", "/private/chunked/large/", 8 * MIB, 96,
                             source="origin"),
    "http2-8MiB": Workload("uncacheable 8 MiB, HTTP/2 client", "tls-downloads", "/private/large.bin", 8 * MIB, 48,
                           http2=True, source="origin"),
    "upload-8MiB": Workload("upload of 8 MiB, clear text", "tls-downloads", "/private/upload/done.bin", 16, 96,
                            source="origin", upload=8 * MIB),
    "file-4KiB": Workload("directory, uncached 4 KiB", "directory", "/private/small.bin", 4 * KIB, 15_000,
                          source="directory"),
    "file-96MiB": Workload("directory, uncached 96 MiB", "directory", "/private/large.bin", 96 * MIB, 12,
                           source="directory"),
}


def start_origin(folder):
    """Serves `folder/public`. It compresses only `/blog/`, so that all caches send the same bytes for that."""
    program = PEERS["Debian's nginx"].locate() or PEERS["nginx"].locate()
    if not program:
        raise Failed("these rows need nginx as their origin: tests/bench/run --install")
    address, https = f"127.0.0.1:{free_port()}", f"127.0.0.1:{free_port()}"
    certificate, config = Certificate(folder), folder / "origin.conf"
    (folder / "public").mkdir()
    config.write_text(f"""
daemon off; master_process off; pid nginx.pid; error_log stderr crit; events {{ worker_connections 4096; }}
http {{
    access_log off; sendfile on; keepalive_requests 1000000000;
    {" ".join(f"{name}_temp_path {name};" for name in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))}
    default_type application/octet-stream;
    server {{
        listen {address}; listen {https} ssl http2;
        ssl_certificate {certificate.chain}; ssl_certificate_key {certificate.key}; ssl_protocols TLSv1.3;
        root {folder}/public;
        add_header Cache-Control max-age=86400;
        location /blog/ {{ gzip_static on; gzip_proxied any; gzip_vary on; }}
        location /private/ {{ add_header Cache-Control no-store; }}
        location /private/chunked/ {{ add_header Cache-Control no-store; ssi on; output_buffers 1 8k; }}
        # The mirror makes it read the whole body before it responds.
        location /private/upload/ {{
            client_max_body_size 0; client_body_buffer_size 16m; mirror /discard; error_page 405 =200 $uri;
            add_header Cache-Control no-store;
        }}
        location = /discard {{ internal; client_max_body_size 0; return 204; }}
        location = /count {{ stub_status; }}
    }}
}}
""")
    origin = Server("origin", [program, "-p", folder, "-c", config, "-e", "stderr"], address, core=CLIENT_CORE,
                    https=https, certificate=certificate)
    origin.folder = folder / "public"
    return origin


def count_origin_requests(server):
    """Includes this request."""
    with urllib.request.urlopen(f"http://{server.origin.address}/count", timeout=PATIENCE) as response:
        return int(response.read().splitlines()[2].split()[2])


def generate_page(size):
    """HTML that compresses to about a quarter."""
    dice = random.Random(1)
    words = ["".join(dice.choices("etaoinshrdlucmfw", k=dice.randint(2, 9))) for _ in range(size // 80)]
    lines = (f'<p class="entry"><a href="/{dice.choice(words)}/">{" ".join(dice.choices(words, k=8))}</a></p>\n'
             for _ in range(size // 40))
    return "".join(lines).encode()[:size]


def create_file(workload, root):
    is_page = workload.path.endswith("/")
    file = root / (workload.path[1:] + ("index.html" if is_page else ""))
    if not file.exists():
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_bytes(generate_page(workload.size) if is_page else os.urandom(workload.size))
        if is_page:
            file.with_suffix(".html.gz").write_bytes(gzip.compress(file.read_bytes()))
    return file


def format_url(workload, server):
    base = f"https://{server.https}" if workload.http2 else f"http://{server.address}"
    return base + workload.path + (f"?page={os.urandom(8).hex()}" if workload.source == "miss" else "")


def format_headers(workload, server):
    headers = list(workload.headers)
    if workload.status == 304:
        _, cached, _ = fetch(workload._replace(status=200), server)
        headers += [("if-none-match", cached["etag"]), ("if-modified-since", cached["last-modified"])]
    return [argument for name, value in headers for argument in ("-H", f"{name}: {value}")]


def fetch(workload, server):
    """The status, the headers and the decoded body of one response."""
    command = ["curl", "--silent", "--show-error", "--include", "--noproxy", "*", *format_headers(workload, server)]
    command += ["--cacert", server.certificate.chain] if workload.http2 else []
    command += ["--compressed"] if workload.is_compressed else []
    output = subprocess.run([*command, format_url(workload, server)], check=True, capture_output=True, timeout=PATIENCE)
    head, _, body = output.stdout.partition(b"\r\n\r\n")
    status, *lines = head.decode().splitlines()
    headers = {name.lower(): value for name, value in (line.split(": ", 1) for line in lines)}
    return int(status.split()[1]), headers, body


def check_response(workload, server, _options):
    def is_hit():
        _, headers, _ = fetch(workload, server)
        return headers.get("x-cache") == "HIT" or "; hit" in headers.get("cache-status", "")

    file = create_file(workload, server.origin.folder)
    if workload.source == "cache":
        wait_until(f"{server.name} has cached {workload.path}", is_hit)
    status, headers, body = fetch(workload, server)
    if status != workload.status or body != file.read_bytes()[workload.part]:
        raise Failed(f"{server.name}, {workload.title}: status {status} with {len(body)} bytes, {headers}")
    if workload.is_compressed and "content-encoding" not in headers:
        raise Failed(f"{server.name}, {workload.title}: the response is not compressed")


def send_requests(workload, server, count, headers):
    """Returns the bytes of an average body."""
    urls = server.folder / "urls"
    if workload.source == "miss":
        # Each connection would request all URLs.
        urls.write_text("".join(f"{format_url(workload, server)}\n" for _ in range(count)))
        arguments = ["-c1", "-m4", "-i", urls]
    else:
        connections = 4 if workload.size + workload.upload > MIB else clients.CONNECTIONS
        arguments = [f"-c{min(connections, count)}", format_url(workload, server)]
    if workload.upload:
        (server.folder / "upload").write_bytes(bytes(workload.upload))
        arguments += ["--data", server.folder / "upload"]
    protocol = f"--groups={CURVE}" if workload.http2 else "--h1"
    output = clients.on_client_core("h2load", f"-n{count}", protocol, *headers, *arguments)
    size = int(re.search(r"\((\d+)\) data", output)[1]) / count
    expected = len(range(workload.size)[workload.part])
    has_size = 0 < size < expected / 2 if workload.is_compressed else size == expected
    has_status = f" {count} {workload.status // 100}xx" in output and f" {count} succeeded" in output
    if not has_size or not has_status or workload.http2 != ("protocol: h2" in output):
        raise Failed(f"{server.name}, {workload.title}: {output}")
    return size


def await_idle(server):
    """Logs and background compression are part of the cost."""
    def is_idle():
        before = server.cpu_seconds()
        time.sleep(0.2)
        return server.cpu_seconds() - before < 0.005

    wait_until(f"{server.name} is idle", is_idle)


def measure(workload, server, options):
    count = 4 if options.smoke else workload.rate * options.seconds
    headers = format_headers(workload, server)
    if server.log:
        os.truncate(server.log, 0)
    reached, seconds = count_origin_requests(server), server.cpu_seconds()
    size = send_requests(workload, server, count, headers)
    if server.log:
        wait_until(f"{server.name} has logged each request", lambda: server.log.read_bytes().count(b"\n") >= count)
    await_idle(server)
    seconds = server.cpu_seconds() - seconds
    reached = count_origin_requests(server) - reached - 1
    if reached != (count if workload.source in ("origin", "miss") else 0):
        raise Failed(f"{server.name}, {workload.title}: {reached} of {count} requests reached the origin")
    return {"figure": seconds / count * 1e6, "more": {"bytes each": size} if workload.is_compressed else {}}
