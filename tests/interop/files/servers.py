"""nginx, Caddy and the file servers of Meridian, all on loopback and with the link `current` as their root."""

import contextlib
import dataclasses
import http.client
import json
import os
import pathlib
import socket
import subprocess

from support import TIME_SCALE, Failed, free_port, is_listening, wait_until

TIMEOUT = 60 * TIME_SCALE
NGINX = """
daemon off; master_process off; pid nginx.pid; error_log stderr;
events {{}}
http {{
    include /etc/nginx/mime.types; default_type application/octet-stream; access_log off; absolute_redirect off;
    client_body_temp_path a; proxy_temp_path a; fastcgi_temp_path a; uwsgi_temp_path a; scgi_temp_path a;
    server {{ listen 127.0.0.1:{port}; root current; }}
}}
"""
CADDY = "{{\nadmin off\n}}\nhttp://:{port} {{\nbind 127.0.0.1\nroot * current\nfile_server\n}}\n"
SITE = 'origin = "./current"\n[[rule]]\nwhen.path = ["/staff/*"]\nnetworks.allow = ["10.0.0.0/8"]\n'


@dataclasses.dataclass
class Server:
    name: str
    port: int
    log: pathlib.Path

    def open(self, target, headers=None, method="GET"):
        """Sends the target as it is, and returns the response before its body is read."""
        fields = {"Host": f"127.0.0.1:{self.port}", "Connection": "close"} | (headers or {})
        lines = [f"{method} {target} HTTP/1.1", *(f"{name}: {value}" for name, value in fields.items()), "", ""]
        with socket.create_connection(("127.0.0.1", self.port), TIMEOUT) as connection:
            connection.sendall("\r\n".join(lines).encode())
            response = http.client.HTTPResponse(connection, method=method)
            response.begin()
            return response

    def fetch(self, target, headers=None, method="GET"):
        try:
            with self.open(target, headers, method) as response:
                response.body = response.read()
                return response
        except (OSError, http.client.HTTPException) as error:
            raise Failed(f"{self.name}: {method} {target} {headers}\n{self.log.read_text()[-1000:]}") from error


class Stage(contextlib.ExitStack):
    def __init__(self, meridian, folder):
        super().__init__()
        self.meridian, self.folder, self.root = meridian, folder, folder / "current"

    def start_servers(self):
        nginx, caddy, edge = free_port(), free_port(), free_port()
        (self.folder / "nginx.conf").write_text(("user root;" if os.geteuid() == 0 else "") + NGINX.format(port=nginx))
        (self.folder / "Caddyfile").write_text(CADDY.format(port=caddy))
        (self.folder / "site.toml").write_text(SITE)
        self.peers = [
            self.start_server("nginx", nginx, "nginx", "-e", "stderr", "-p", self.folder, "-c", "nginx.conf"),
            self.start_server("Caddy", caddy, "caddy", "run"),
        ]
        listeners = ["--listen", f"127.0.0.1:{edge}", "--admin", "127.0.0.1:0"]
        self.edge = self.start_server("edge", edge, self.meridian, "edge", "site.toml", *listeners)
        self.up, self.origin = self.start_cluster("up", "./current")
        self.directories = [self.edge, self.up, self.origin]
        self.releases = self.start_cluster("release")
        self.run_meridian("publish", "current", "--dir", "release")

    def start(self, name, *command):
        log = self.enter_context(open(self.folder / f"{name}.log", "w"))
        homes = dict.fromkeys(["XDG_CONFIG_HOME", "XDG_DATA_HOME"], str(self.folder))
        process = subprocess.Popen(command, cwd=self.folder, stdout=log, stderr=log, env=os.environ | homes)
        self.callback(process.wait)
        self.callback(process.terminate)
        return process

    def start_server(self, name, port, *command):
        process = self.start(name, *command)
        wait_until(f"{name} listens", lambda: is_listening(("127.0.0.1", port)), processes=[process])
        return Server(name, port, self.folder / f"{name}.log")

    def start_cluster(self, name, *site):
        """Returns its site and its origin server."""
        small = ["--regions", "fra", "--replicas", "1", "--direct", "--disk", "off", "--console", "off"]
        process = self.start(name, self.meridian, "up", *site, "--dir", name, "--port", "0", *small)
        file = self.folder / name / "cluster.json"
        wait_until(f"{name} is ready", file.exists, processes=[process])
        cluster = json.loads(file.read_text())
        urls = {name: cluster["site"], f"{name}-origin": cluster["origins"][0]["url"]}
        log = self.folder / name / "log/origin-1.log"
        return [Server(title, int(url.rsplit(":", 1)[1]), log) for title, url in urls.items()]

    def run_meridian(self, *arguments):
        ended = subprocess.run([self.meridian, *arguments], cwd=self.folder, capture_output=True, text=True)
        if ended.returncode:
            raise Failed(f"meridian {arguments[0]}: {ended.stdout}{ended.stderr}")
