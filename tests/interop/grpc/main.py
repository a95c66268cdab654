"""Starts the server and the clusters, and runs each case over each route: main.py BINARY SILENCE."""

import asyncio
import contextlib
import http.client
import json
import os
import signal
import subprocess
import sys
import tempfile
from pathlib import Path
from urllib.parse import urlsplit

import grpc
from cases import CASES, SILENT_CASES, check_shield, check_unary
from service import start_server
from support import TIME_SCALE, Failed, wait_until

DEADLINE = 60 * TIME_SCALE  # seconds; only ends a hung case
# No retries, which would hide failures, and one connection per channel.
OPTIONS = [("grpc.enable_retries", 0), ("grpc.enable_http_proxy", 0), ("grpc.use_local_subchannel_pool", 1)]
SHIELD = "iad"


class Report:
    """Prints one line per case."""

    def __init__(self):
        self.passed = self.failed = 0

    async def run_case(self, name, work, is_last_part=True):
        """Returns the result of the work, or None if it failed."""
        try:
            result = await asyncio.wait_for(work, DEADLINE)
        except grpc.aio.AioRpcError as error:
            problem = f"{error.code()}: {error.details()}"
        except asyncio.TimeoutError:  # noqa: UP041 (a class of its own before Python 3.11)
            problem = f"no result after {DEADLINE} s"
        except (Failed, asyncio.InvalidStateError, grpc.aio.BaseError) as error:
            problem = error
        else:
            if is_last_part:
                self.passed += 1
                print(f"ok      {name}", flush=True)
            return result
        self.failed += 1
        print(f"FAILED  {name}: {problem}", flush=True)
        return None


def create_certificate(folder):
    key, certificate = folder / "origin.key", folder / "origin.pem"
    command = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 -subj /CN=localhost"
    command += " -addext subjectAltName=DNS:localhost,IP:127.0.0.1 -addext basicConstraints=critical,CA:FALSE"
    subprocess.run([*command.split(), "-keyout", key, "-out", certificate], check=True, capture_output=True)
    return key, certificate


def open_channel(port, authority=None):
    target = f"127.0.0.1:{port}"
    if authority is None:
        return grpc.aio.insecure_channel(target, OPTIONS)
    options = [*OPTIONS, ("grpc.ssl_target_name_override", "localhost")]
    return grpc.aio.secure_channel(target, grpc.ssl_channel_credentials(authority.read_bytes()), options)


def send_gets(port):
    """As a crawler does. grpcio resets their streams, which must open no breaker."""
    for number in range(30):
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=DEADLINE)) as connection:
            connection.request("GET", f"/{number}")
            connection.getresponse().read()


def stop_cluster(process):
    process.terminate()
    try:
        process.wait(DEADLINE)
    except subprocess.TimeoutExpired:
        os.killpg(process.pid, signal.SIGKILL)
        process.wait()


async def start_cluster(stack, binary, home, arguments):
    """Runs `meridian up` until the stack closes, and returns a channel for each route."""
    home.mkdir()
    log, description = home / "up.log", home / "cdn/cluster.json"
    command = [binary, "up", *arguments, "--port", "0", "--dir", home / "cdn"]
    # `up` creates its certificate authority in the home directory.
    environment = os.environ | {"HOME": str(home), "XDG_DATA_HOME": ""}
    with log.open("w") as output:
        process = subprocess.Popen(command, stdout=output, stderr=output, env=environment, start_new_session=True)
    stack.callback(stop_cluster, process)
    try:
        await asyncio.to_thread(wait_until, "the cluster is ready", description.exists, processes=[process])
    except Failed as failure:
        raise Failed(f"{failure}: {log.read_text()[-2000:].strip()}") from None
    cluster = json.loads(description.read_text())
    authority = home / ".local/share/meridian/ca/ca.pem"
    edge = [edge for edge in cluster["edges"] if edge["region"] != SHIELD][-1]
    urls = {"edge": edge["url"], "edge, TLS": edge["https"]}
    await asyncio.to_thread(send_gets, urlsplit(edge["url"]).port)
    if "--shield" not in arguments:
        urls |= {"front door": cluster["site"], "front door, TLS": cluster["https"]}
    return {
        route: open_channel(urlsplit(url).port, authority if url.startswith("https:") else None)
        for route, url in urls.items()
    }


def list_clusters(clear, tls, certificate):
    return {
        "h2c origin": [f"h2c://127.0.0.1:{clear}"],
        "h2c origin, shield": [f"h2c://127.0.0.1:{clear}", "--shield", SHIELD],
        "https origin": [f"https://127.0.0.1:{tls}", "--origin-ca", certificate],
    }


async def run_unary(report, routes, when):
    for route, channel in routes.items():
        await report.run_case(f"{route}: unary {when}", check_unary(channel))


async def run_silent_cases(report, routes, silence):
    """All calls of all routes are open at the same time, so the run takes the silence once."""
    waiting = {}
    for route, channel in routes.items():
        for case, open_calls in SILENT_CASES.items():
            name = f"{route}: {case}"
            waiting[name] = await report.run_case(name, open_calls(channel), is_last_part=False)
    print(f"silence for {silence} s", flush=True)
    await asyncio.sleep(silence / 2)
    await run_unary(report, routes, "during the silence")
    await asyncio.sleep(silence / 2)
    for name, finish_calls in waiting.items():
        if finish_calls:
            await report.run_case(name, finish_calls())
    await run_unary(report, routes, "after the silent streams")


async def check_breakers(folder):
    """A later call can pass although a breaker opened, because it closes again within seconds."""
    for log in folder.glob("*/cdn/log/*.log"):
        for line in log.read_text().splitlines():
            if "breaker state changed" in line:
                raise Failed(f"{log.parts[-4]}, {log.stem}: {line}")


def print_warnings(folder):
    for log in sorted(folder.glob("*/cdn/log/*.log")):
        lines = [line for line in log.read_text().splitlines() if "warn" in line.lower() or "error" in line.lower()]
        for line in lines[-5:]:
            print(f"{log.parts[-4]}, {log.stem}: {line[:300]}")


async def run_suite(binary, silence):
    report = Report()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, asyncio.current_task().cancel)
    async with contextlib.AsyncExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="meridian-grpc-")))
        key, certificate = create_certificate(folder)
        server, clear, tls = await start_server(key.read_bytes(), certificate.read_bytes())
        stack.push_async_callback(server.stop, None)
        # A case that also fails without Meridian is a bug in this suite.
        routes = {"no CDN": open_channel(clear)}
        for name, arguments in list_clusters(clear, tls, certificate).items():
            channels = await report.run_case(f"{name}: up", start_cluster(stack, binary, folder / name, arguments))
            routes |= {f"{name}, {route}": channel for route, channel in (channels or {}).items()}
        for route, channel in routes.items():
            stack.push_async_callback(channel.close)
            if "shield" in route:
                await report.run_case(f"{route}: calls pass the shield", check_shield(channel))
            for case, check in CASES.items():
                await report.run_case(f"{route}: {case}", check(channel))
        await run_silent_cases(report, routes, silence)
        await report.run_case("no breaker opened", check_breakers(folder))
        if report.failed:
            print_warnings(folder)
    print(f"{report.passed} cases passed, {report.failed} failed")
    return 1 if report.failed else 0


if __name__ == "__main__":
    sys.exit(asyncio.run(run_suite(sys.argv[1], int(sys.argv[2]))))
