"""Reads a private SeaweedFS bucket through Meridian. Arguments: the binary, and the large object's size in MiB."""

import contextlib
import http.client
import json
import os
import subprocess
import sys
import tempfile
from pathlib import Path
from urllib.parse import quote, urlsplit

from support import fetch_status, free_port, wait_until

BINARY, SIZE = sys.argv[1], int(sys.argv[2])
KEY_ID, SECRET = "reader", "a/secret+of-the-test"
NAMES = ["index.html", "a b", "a+b", "100%", "%41", "a@b", "a(1)", "a:b", "ü", "a?b#c", "a&b=c;d", "dir/file"]
# The key may list and write, so that only the edge prevents both.
IDENTITY = {"name": "edge", "credentials": [{"accessKey": KEY_ID, "secretKey": SECRET}], "actions": ["Admin"]}


def send(port, path, method="GET", headers=None, body=None):
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=300)) as connection:
        connection.request(method, path, body, headers or {})
        response = connection.getresponse()
        response.body = response.read()
        return response


@contextlib.contextmanager
def start(command, is_ready, **variables):
    """Runs a server without the caller's environment, which may have real keys."""
    log = Path(f"{command[1]}.log")
    environment = {"PATH": os.environ["PATH"], "HOME": os.getcwd(), **variables}
    with log.open("w") as output, subprocess.Popen(command, env=environment, stdout=output, stderr=output) as process:
        try:
            wait_until(f"{command[:2]} is ready", is_ready, 300, tolerate=OSError, processes=[process])
            yield process
        except BaseException:
            print(log.read_text()[-2000:], file=sys.stderr)
            raise
        finally:
            process.terminate()


def start_store(stack, large):
    servers = ["master", "volume", "filer", "s3"]
    ports = {f"{server}.{kind}": free_port() for server in servers for kind in ["port", "port.grpc"]}
    Path("s3.json").write_text(json.dumps({"identities": [IDENTITY]}))
    flags = """-dir=. -ip=127.0.0.1 -ip.bind=127.0.0.1 -master.telemetry=false -master.volumeSizeLimitMB=1024
        -volume.max=32 -filer.localSocket=filer.sock -s3 -s3.config=s3.json -s3.localSocket=s3.sock
        -s3.port.iceberg=0 -s3.domainName=s3.test"""
    command = ["weed", "server", *flags.split(), *(f"-{name}={port}" for name, port in ports.items())]
    store = stack.enter_context(start(command, lambda: send(ports["s3.port"], "/status").status == 200))
    stack.callback(store.kill)  # its graceful stop is slow
    objects = {f"public/{name}": name.encode() for name in NAMES} | {"private": b"hidden", "public/large": large}
    for name, body in objects.items():
        assert send(ports["filer.port"], quote(f"/buckets/media/{name}"), "PUT", body=body).status == 201, name
    assert send(ports["s3.port"], "/media/public/index.html").status == 403, "authentication is off"
    return store, ports["s3.port"]


def check_bucket(port):
    for name in NAMES:
        for path in [quote(name, safe="/+@():&=;") + "?acl", quote(name, safe="")]:
            response = send(port, f"/{path}")
            assert (response.status, response.body) == (200, name.encode()), (path, response.status, response.body)
            assert not any(word in str(response.headers).lower() for word in ["x-amz", "seaweed"]), response.headers
        assert "; hit" in response.headers.get_all("cache-status")[-1], response.headers
    assert send(port, "/dir//file").body == b"dir/file"  # SeaweedFS merges slashes
    for path in ["/absent", "/dir", "/dir/?list-type=2", "/dir%2F", "/../private", "/..%2Fprivate", "/..%5Cprivate"]:
        for method in ["HEAD", "GET"]:
            response = send(port, path, method)
            assert response.status in (400, 404) and b"<Code>" not in response.body, (method, path, response.status)
    for method in ["PUT", "POST", "DELETE"]:
        assert send(port, "/index.html", method, body=b"new").status == 405, method
    assert send(port, "/index.html", headers={"range": "bytes=1-3"}).body == b"nde"


def check_up(s3):
    cluster = Path("cdn/cluster.json")
    flags = f"--endpoint http://127.0.0.1:{s3} --dir cdn --port 0 --regions fra,iad --shield iad --replicas 1"
    command = [BINARY, "up", "s3://media/public", *flags.split()]
    with start(command, cluster.exists, AWS_ACCESS_KEY_ID=KEY_ID, AWS_SECRET_ACCESS_KEY=SECRET):
        port = urlsplit(json.loads(cluster.read_text())["edges"][0]["url"]).port
        check_bucket(port)
        assert send(port, "/?list-type=2").status == 404
    print("ok: meridian up with a shield, path style")


def check_edge(store, s3, large):
    port, admin = free_port(), free_port()
    Path("edge.toml").write_text(f"""
        name = "edge"
        region = "fra"
        listen = "127.0.0.1:{port}"
        admin = "127.0.0.1:{admin}"
        disk = {{ folder = "disk", capacity = "{2 * SIZE + 1024}MiB", min_uses = 1, write_rate = "0B" }}
        [[origin]]
        name = "media"
        url = "http://127.0.0.1:{s3}"
        authority = "s3.test:{s3}"
        s3 = {{ bucket = "media", prefix = "public/", style = "host", index = "index.html", key_file = "key" }}
        [[site]]
        name = "media"
        default = true
        origin = "media"
        slice_above = "1MiB"
        default_ttl = "1h"
        heuristic_fraction = 0.0
    """)

    def start_edge(secret):
        Path("key").write_text(f"{KEY_ID}\n{secret}\n")
        command = [BINARY, "edge", "--config", "edge.toml"]
        return start(command, lambda: fetch_status(f"127.0.0.1:{admin}")["disk"]["state"] == "on")

    with start_edge("wrong"):
        assert [send(port, f"/{method}", method).status for method in ["HEAD", "GET"]] == [502, 502]
    assert Path("edge.log").read_text().count("SignatureDoesNotMatch") == 1
    print("ok: a wrong key gives 502 and one line in the log")
    with start_edge(SECRET):
        check_bucket(port)
        assert send(port, "/?list-type=2").body == b"index.html"
        assert send(port, "/large", headers={"range": "bytes=1000000-1099999"}).body == large[1000000:1100000]
        assert send(port, "/large").body == large
    print(f"ok: a single edge, host style, {SIZE} MiB in slices")
    store.kill()
    with start_edge(SECRET):
        assert send(port, "/large").body == large
    print(f"ok: {SIZE} MiB from disk after a restart, without the store")


def main():
    with contextlib.ExitStack() as stack:
        os.chdir(stack.enter_context(tempfile.TemporaryDirectory()))
        large = os.urandom(SIZE << 20)
        store, s3 = start_store(stack, large)
        check_up(s3)
        check_edge(store, s3, large)


if __name__ == "__main__":
    main()
