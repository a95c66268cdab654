"""The other servers: how to start each, and where to get it."""

import functools
import os
import pathlib
import platform
import resource
import typing

from servers import BOTH_CORES, CIPHER, CURVE, STORE, TARGET, Server, find, free_port, write_files

CONDA_PREFIX = TARGET / "bench-peers"
NGINX_MODULES = pathlib.Path("/usr/lib/nginx/modules")


def nginx(program, folder, origin, certificate=None, decides=None, logs=False, mix=False, origin_kind="http",
          name="nginx"):
    """nginx with what its own manual advises for speed: sendfile, open files and upstreams kept. After a
    start it reads its folder without a pause. Its log is as late as that of Meridian: a tenth of a second at most."""
    config, log = folder / "nginx.conf", folder / "access.log" if logs or mix else None
    port, http2, https = free_port(), free_port(), free_port()
    tls = certificate and f"""
        listen 127.0.0.1:{https} ssl http2 backlog=16384;
        ssl_certificate {certificate.chain};
        ssl_certificate_key {certificate.key};
        ssl_protocols TLSv1.3;
        ssl_conf_command Ciphersuites {CIPHER};
        ssl_ecdh_curve {CURVE};
"""
    files = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
    write_files(folder, decides)
    module = f"load_module {NGINX_MODULES}/{decides.nginx_module};" if decides and decides.nginx_module else ""
    decision = decides.nginx.replace("{folder}", str(folder)) if decides else ""
    upstream = origin.https if origin_kind == "https" else origin.address
    # Like an edge, it must notice at once that a file has changed.
    directory = f"root {origin.folder}; open_file_cache off;"
    config.write_text(f"""
{module}
{"user root;" if os.geteuid() == 0 else ""}
worker_processes 1;
worker_rlimit_nofile {files};
daemon off;
pid {folder}/nginx.pid;
error_log stderr crit;
events {{ worker_connections 30000; }}
http {{
    access_log {f"{log} combined buffer=64k flush=100ms" if log else "off"};
    gzip {"on" if mix else "off"};
    sendfile on;
    tcp_nopush on;
    keepalive_requests 1000000000;
    open_file_cache max={files // 2} inactive=1h;
    client_body_temp_path {folder}/body;
    proxy_temp_path {folder}/proxy;
    fastcgi_temp_path {folder}/fastcgi;
    uwsgi_temp_path {folder}/uwsgi;
    scgi_temp_path {folder}/scgi;
    proxy_cache_path {folder}/cache levels=1:2 keys_zone=bench:256m max_size=16g inactive=1d use_temp_path=off
        loader_files=100000 loader_threshold=10s loader_sleep=1ms;
    upstream origin {{ server {upstream}; keepalive 256; keepalive_requests 1000000000; }}
    {decision}
    server {{
        listen 127.0.0.1:{port} backlog=16384;
        listen 127.0.0.1:{http2} http2;
        {tls or ""}
        location / {{
            {directory if origin_kind == "directory" else f"proxy_pass {origin_kind}://origin;"}
            proxy_ssl_protocols TLSv1.3;
            proxy_http_version 1.1;
            proxy_set_header Connection "";
            proxy_cache bench;
            proxy_cache_lock on;
            add_header X-Cache $upstream_cache_status;
            {decides.nginx_location if decides else ""}
        }}
    }}
}}
""")
    command = [program, "-p", folder, "-c", config, "-e", "stderr"]
    return Server(name, command, f"127.0.0.1:{port}", f"127.0.0.1:{http2}",
                  https=f"127.0.0.1:{https}", certificate=certificate, log=log)


def declare_backend(name, address):
    host, port = address.split(":")
    return f'backend {name} {{ .host = "{host}"; .port = "{port}"; }}\n'


def prepare_varnish(program, folder, origin, address, store, vcl):
    """Writes the VCL, and returns the command."""
    rules = folder / "varnish.vcl"
    rules.write_text(f"vcl 4.1;\n{declare_backend('default', origin.address)}{vcl}\n")
    return [program, "-F", "-j", "none", "-n", folder / "varnish", "-f", rules, "-a", address,
            "-s", f"malloc,{store}", "-p", "feature=+http2", "-p", "listen_depth=16384"]


def varnish(program, folder, origin, decides=None):
    """Varnish with its built-in rules, its store in memory."""
    address = f"127.0.0.1:{free_port()}"
    command = prepare_varnish(program, folder, origin, address, STORE[:-2], decides.varnish if decides else "")
    return Server("Varnish", command, address)


def varnish_shard(program, folder, origin, address, addresses, memory):
    """The node at `address` of a self-routing cluster. It caches only the URLs that it owns, so no memory goes to
    copies."""
    nodes = {f"node{number}": node for number, node in enumerate(addresses)}
    vcl = f"""
import directors;
{"".join(declare_backend(name, node) for name, node in nodes.items())}
sub vcl_init {{
    new cluster = directors.shard();
    {" ".join(f"cluster.add_backend({name});" for name in nodes)}
    cluster.reconfigure();
}}
sub vcl_recv {{
    set req.backend_hint = cluster.backend(by=URL);
    if (req.backend_hint != node{addresses.index(address)}) {{ return (pass); }}
    set req.backend_hint = default;
}}
"""
    # By default, LRU ignores hits within 2 s, which is long in a replay, and a body that evicts over 50 others fails.
    settings = ["-p", "lru_interval=0", "-p", "nuke_limit=100000", "-p", "http_gzip_support=off"]
    command = prepare_varnish(program, folder, origin, address, memory, vcl)
    return Server("Varnish", command + settings, address, core=BOTH_CORES)


def haproxy(program, folder, origin, certificate=None, mix=False):
    """HAProxy with its small cache in memory, which has to be told to keep what is large or old."""
    config = folder / "haproxy.cfg"
    port, http2, https = free_port(), free_port(), free_port()
    tls = ""
    if certificate:
        both = folder / "both.pem"
        both.write_text(certificate.chain.read_text() + certificate.key.read_text())
        tls = f"bind 127.0.0.1:{https} backlog 16384 ssl crt {both} alpn h2,http/1.1 ciphersuites {CIPHER} curves {CURVE}"
    files = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
    log = "log stderr format raw local0\n    option httplog" if mix else ""
    gzip = "filter cache bench\n filter compression\n compression algo gzip\n compression type text/html" if mix else ""
    config.write_text(f"""
global
    nbthread 1
    no strict-limits
    maxconn {min(files * 9 // 10, 30000)}
defaults
    mode http
    timeout connect 1m
    timeout client 1h
    timeout server 1h
    http-reuse always
cache bench
    total-max-size 1024
    max-object-size {256 << 20}
    max-age 86400
frontend clients
    bind 127.0.0.1:{port} backlog 16384
    bind 127.0.0.1:{http2} proto h2
    {tls}
    {log}
    default_backend origin
backend origin
    {gzip}
    http-request cache-use bench
    http-response set-header X-Cache HIT if !{{ srv_id -m found }}
    http-response cache-store bench
    server origin {origin.address}
""")
    command = [program, "-db", "-f", config]
    return Server("HAProxy", command, f"127.0.0.1:{port}", f"127.0.0.1:{http2}",
                  https=f"127.0.0.1:{https}", certificate=certificate)


def traffic_server(program, folder, origin):
    """Traffic Server, its store a file with as much memory in front of it."""
    port = free_port()
    for name in ("run", "log", "cache", "data"):
        (folder / name).mkdir()
    files = {
        "ip_allow.yaml": "ip_allow: [{apply: in, ip_addrs: 127.0.0.1, action: allow, methods: ALL}]",
        "remap.config": f"map / http://{origin.address}/",
        "storage.config": f"{folder}/cache {STORE[:-2]}",
        "runroot.yaml": "\n".join([
            "exec_prefix: /usr", "bindir: /usr/bin", "sbindir: /usr/sbin",
            "libexecdir: /usr/lib/trafficserver/modules", f"prefix: {folder}",
            f"sysconfdir: {folder}", f"localstatedir: {folder}", f"datadir: {folder}/data",
            f"runtimedir: {folder}/run", f"logdir: {folder}/log", f"cachedir: {folder}/cache"]),
        "records.config": "\n".join(f"CONFIG proxy.config.{line}" for line in [
            f"http.server_ports STRING {port}:ip-in=127.0.0.1",
            "http.insert_response_via_str INT 2",
            "cache.ram_cache.size INT 1073741824",
            "exec_thread.autoconfig INT 0",
            "exec_thread.limit INT 1",
            "net.connections_throttle INT 30000",
            "net.listen_backlog INT 16384",
            "log.logging_enabled INT 0",
            "crash_log_helper STRING NULL",
            "admin.user_id STRING #-1"]),  # as who started it
    }
    for name, text in files.items():
        (folder / name).write_text(text + "\n")
    command = [program, f"--run-root={folder}/runroot.yaml"]
    return Server("Traffic Server", command, f"127.0.0.1:{port}")


def squid(program, folder, origin):
    """Squid as a reverse proxy, its store in memory."""
    host, origin_port = origin.address.split(":")
    config, port = folder / "squid.conf", free_port()
    config.write_text(f"""
http_port 127.0.0.1:{port} accel
http_access allow all
cache_peer {host} parent {origin_port} 0 originserver no-query no-digest no-netdb-exchange
collapsed_forwarding on
cache_mem 1024 MB
maximum_object_size_in_memory 4 MB
max_filedescriptors {min(resource.getrlimit(resource.RLIMIT_NOFILE)[0], 30000)}
visible_hostname bench
dns_nameservers 127.0.0.1
access_log none
cache_log /dev/null
pid_filename none
netdb_filename none
pinger_enable off
shutdown_lifetime 0 seconds
""")
    return Server("Squid", [program, "-N", "-d0", "-n", f"bench{port}", "-f", config], f"127.0.0.1:{port}")


def caddy(program, folder, origin, decides=None):
    """Caddy has no cache, so it is only in the rows that need none."""
    config, port = folder / "Caddyfile", free_port()
    config.write_text(f"""
{{
    admin off
    persist_config off
    auto_https off
    storage file_system {folder}
}}
http://:{port} {{
    bind 127.0.0.1
    {decides.caddy if decides else ""}
    reverse_proxy {origin.address} {{
        transport http {{
            keepalive_idle_conns_per_host 256
        }}
    }}
}}
""")
    return Server("Caddy", [program, "run", "--config", config], f"127.0.0.1:{port}")


# Modules of the peers that some rows need, and the Debian packages that have them.
MODULES = {
    NGINX_MODULES / "ngx_http_js_module.so": "libnginx-mod-http-js",
    pathlib.Path(f"/usr/lib/{platform.machine()}-linux-gnu/varnish/vmods/libvmod_vsthrottle.so"): "varnish-modules",
}


class Peer(typing.NamedTuple):
    program: str
    package: str  # of Debian, or of conda-forge if `program` is a path
    start: typing.Callable
    version: str  # the argument that prints it

    def is_from_conda(self):
        return "/" in self.program

    def locate(self):
        return find(str(CONDA_PREFIX / self.program) if self.is_from_conda() else self.program)


PEERS = {
    "nginx": Peer("sbin/nginx", "nginx=1.31", nginx, "-v"),
    # Older, but conda-forge's build has no njs, and pays for `--with-debug`.
    "Debian's nginx": Peer("nginx", "nginx-light", functools.partial(nginx, name="Debian's nginx"), "-v"),
    "Varnish": Peer("varnishd", "varnish", varnish, "-V"),
    "HAProxy": Peer("haproxy", "haproxy", haproxy, "-v"),
    "Traffic Server": Peer("traffic_server", "trafficserver", traffic_server, "-V"),
    "Squid": Peer("squid", "squid", squid, "-v"),
    "Caddy": Peer("bin/caddy", "caddy=2.11", caddy, "version"),
}
