"""The programs that ask: wrk, h2load and `meridian load`. Each tells how many requests were answered."""

import json
import os
import pathlib
import re
import subprocess
import tempfile

from servers import CIPHER, CLIENT_CORE, CURVE, Failed

HERE = pathlib.Path(__file__).resolve().parent
CONNECTIONS = 64
max_rate = None  # requests per second on each connection of wrk and h2load; None: as many as possible


def on_client_core(*command, core=CLIENT_CORE, **more):
    """What a client says, which has a core of its own. `more`: in its environment."""
    return subprocess.run(["taskset", "-c", core, *map(str, command)], text=True, check=True,
                          capture_output=True, stdin=subprocess.DEVNULL, env={**os.environ, **more}).stdout


def wrk(server, seconds, path, *mode, over_tls=False, threads=1, core=CLIENT_CORE):
    base = f"https://{server.https}" if over_tls else f"http://{server.address}"
    more = {"OPENSSL_CONF": str(server.certificate.settings)} if over_tls else {}
    more |= {"DELAY_MS": str(1000 // max_rate)} if max_rate else {}
    said = on_client_core("wrk", f"-t{threads}", f"-c{CONNECTIONS}", f"-d{seconds}s", "-s", HERE / "ask.lua",
                          f"{base}{path}", "--", *mode, core=core, **more)
    found = json.loads(said.splitlines()[-1])
    if found.pop("errors") or not found["requests"]:
        raise Failed(f"{server.name}: {said}")
    return found


def run_h2load(seconds, *arguments):
    rate = [f"--rps={max_rate}"] if max_rate else []
    return on_client_core("h2load", "-t1", f"-c{CONNECTIONS}", "-m1", f"-D{seconds}", *rate, *arguments)


def h2load(server, seconds, path):
    return succeeded(server, seconds, run_h2load(seconds, f"http://{server.http2}{path}"))


def succeeded(server, seconds, said):
    done, failed = re.search(r"(\d+) succeeded, (\d+) failed", said).groups()
    if int(failed) or not int(done):
        raise Failed(f"{server.name}: {said}")
    return {"requests": int(done), "seconds": seconds}


def h2load_over_tls(server, seconds, path):
    said = run_h2load(seconds, f"--groups={CURVE}", f"https://{server.https}{path}")
    chosen = re.findall(r"^(?:TLS Protocol|Cipher|Server Temp Key|Application protocol): (\S+)", said, re.M)
    if chosen != ["TLSv1.3", CIPHER, CURVE, "h2"]:
        raise Failed(f"{server.name}: the handshake chose {chosen}")
    return succeeded(server, seconds, said)


def each_once(server, paths):
    """Requests these paths one after the other."""
    urls = [f"http://{server.address}{path}\n" for path in paths]
    with tempfile.NamedTemporaryFile("w") as listed:
        listed.writelines(urls)
        listed.flush()
        if urls:
            on_client_core("h2load", "--h1", "-c1", f"-n{len(urls)}", "-i", listed.name)


def meridian_load(program, server, path, requests, *more, over_tls=False, http2=False):
    """The totals of its report."""
    target = [f"http://{server.http2 if http2 else server.address}"]
    if over_tls:
        target = [f"https://{server.https}", "--ca", server.certificate.chain]
    with tempfile.NamedTemporaryFile("w") as listed:
        print(path, file=listed, flush=True)
        said = on_client_core(program, "load", "--json", "--threads", 1, "--connections", CONNECTIONS,
                              "--paths", listed.name, "--requests", requests, "--target", *target,
                              *(["--http2", 1] if http2 else []), *more)
    total = json.loads(said)["total"]
    if total["errors"]:
        raise Failed(f"{server.name}: {total['error_examples']}")
    return total
