"""The backends, and nginx, Varnish and Meridian in front of them. All listen on loopback."""

import contextlib
import http.server
import json
import os
import re
import socketserver
import subprocess
import threading

from support import Failed, free_port, is_listening, wait_until

ADDRESS = "127.0.0.9"

NGINX = """
daemon off; master_process off; pid nginx.pid; error_log stderr;
events {{}}
http {{
    access_log off; absolute_redirect off;
    client_body_temp_path body; proxy_temp_path proxy; fastcgi_temp_path a; uwsgi_temp_path b; scgi_temp_path c;
    proxy_cache_path cache keys_zone=cache:1m inactive=1h;
    {outside}
    server {{
        listen {listen};
        proxy_cache cache; proxy_cache_key $http_host$request_uri; proxy_set_header Host $http_host;
        {inside}
    }}
}}
"""


class Backend(http.server.BaseHTTPRequestHandler):
    """Echoes the request. Words in the path select the response headers."""

    protocol_version = "HTTP/1.1"
    requests = 0

    def do_GET(self):
        Backend.requests += 1
        size = len(self.rfile.read(int(self.headers.get("content-length", 0))))
        sent = {name: self.headers.get(name) for name in ["host", "cookie", "authorization", "x-real-ip", "x-tenant"]}
        echo = {"server": self.server.name, "target": self.path, "upload": size} | sent
        body = json.dumps(echo).encode().ljust(2000)
        self.send_response(404 if "missing" in self.path else 200)
        self.send_header("content-type", "image/png" if self.path.endswith(".png") else "text/html")
        if "plain" not in self.path:
            self.send_header("cache-control", "private" if "private" in self.path else "max-age=600")
        if "cookie" in self.path:
            self.send_header("set-cookie", "visit=1")
        self.send_header("x-powered-by", "backend")
        self.send_header("content-length", len(body))
        self.end_headers()
        self.wfile.write(body)

    do_POST = do_GET

    def log_message(self, *_):
        pass


def start_backend(name, path=None):
    """Returns its address."""
    if path:
        server = socketserver.ThreadingUnixStreamServer(str(path), Backend)
    else:
        server = socketserver.ThreadingTCPServer(("127.0.0.1", 0), Backend)
    server.name, server.daemon_threads, server.handle_error = name, True, lambda *_: None
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return str(path) if path else f"127.0.0.1:{server.server_address[1]}"


def prepare_nginx(folder, listen, snippet, backend):
    lines = snippet.splitlines()
    outside = [line for line in lines if re.match("(map|upstream|limit_req_zone) ", line)]
    inside = [line for line in lines if line not in outside]
    if "location / " not in snippet:
        inside.append(f"location / {{ proxy_pass http://{backend}; }}")
    text = NGINX.format(listen=listen, outside="\n".join(outside), inside="\n".join(inside))
    (folder / "nginx.conf").write_text(("user root;" if os.geteuid() == 0 else "") + text)
    return ["nginx", "-e", "stderr", "-p", folder, "-c", folder / "nginx.conf"]


def prepare_varnish(folder, listen, snippet, backend):
    (folder / "site.vcl").write_text(f'vcl 4.1;\nbackend default {{ .host = "{backend}"; }}\n{snippet}')
    files = ["-n", folder / "varnish", "-f", folder / "site.vcl"]
    small = ["-s", "malloc,8m", "-p", "thread_pools=1", "-p", "thread_pool_min=10", "-p", "vsl_space=1m"]
    return ["varnishd", "-j", "none", "-F", "-T", "none", "-a", listen, *files, *small]


def prepare_meridian(program, folder, listen, snippet, backend):
    has_origin = re.search("^origin ", snippet.split("[[")[0], re.MULTILINE)
    (folder / "site.toml").write_text(("" if has_origin else f'origin = "http://{backend}"\n') + snippet)
    return [program, "edge", folder / "site.toml", "--listen", listen, "--admin", "127.0.0.1:0"]


@contextlib.contextmanager
def run_server(folder, prepare, snippet, backend):
    """Yields the port on which it accepts connections."""
    with open(folder / "log", "w+") as log:
        port = free_port()
        command = prepare(folder, f"{ADDRESS}:{port}", snippet, backend)
        process = subprocess.Popen(command, cwd=folder, stdout=log, stderr=log)
        try:
            wait_until(f"{command[0]} listens", lambda: is_listening((ADDRESS, port)), pause=0.02, processes=[process])
            yield port
        except Failed as failure:
            raise SystemExit(f"{failure}\n{(folder / 'log').read_text()}") from None
        finally:
            process.terminate()
            process.wait()
