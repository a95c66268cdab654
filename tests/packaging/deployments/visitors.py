"""The application, and visitors who check its pages at each host and measure how long they fail."""

import itertools
import socket
import ssl
import subprocess
import sys
import threading
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing, contextmanager
from dataclasses import dataclass
from http.client import HTTPConnection, HTTPException
from pathlib import Path

from machines import FOLDER, OUTSIDE, Host
from support import TIME_SCALE, is_listening, wait_until

DOMAIN = "shop.example"
PAGES = 20
# Each host gets a new visitor this often, even while earlier ones wait.
INTERVAL = 0.1 * TIME_SCALE
SLOW_SECONDS = 1
TIMEOUT = 20 * TIME_SCALE
MAX_VISITS = 100_000


class Application:
    def __init__(self) -> None:
        self.version = 0
        # Older pages have been purged.
        self.min_version = 1
        self.deploy()
        subprocess.Popen([sys.executable, Path(__file__).with_name("versioned_app.py"), FOLDER / "version"],
                         stderr=subprocess.DEVNULL)
        wait_until("the application", lambda: is_listening((OUTSIDE, 8000)))

    def deploy(self) -> None:
        self.version += 1
        (FOLDER / "next-version").write_text(str(self.version))
        (FOLDER / "next-version").rename(FOLDER / "version")


class Connection(HTTPConnection):
    def __init__(self, host: Host, context: ssl.SSLContext) -> None:
        super().__init__(DOMAIN)
        self.address = host.address
        self.context = context

    def connect(self) -> None:
        plain = socket.create_connection((self.address, 443), timeout=TIMEOUT)
        self.sock = self.context.wrap_socket(plain, server_hostname=DOMAIN)


@dataclass
class Reply:
    status: int = 0
    body: str = ""
    cache: str = ""


@dataclass
class Visit:
    host: Host
    # Until the next visit: the time that this one stands for.
    seconds: float
    outcome: Future[str]


class Visitors:
    def __init__(self, hosts: list[Host], application: Application, roots: Path) -> None:
        self.hosts = hosts
        self.application = application
        self.context = ssl.create_default_context(cafile=roots)
        self.numbers = itertools.count()
        self.wrong_pages: list[str] = []
        self.errors: list[tuple[Host, str]] = []
        self.pages = 0
        self.lock = threading.Lock()

    def send(self, connection: Connection, path: str, cookie: str = "") -> Reply:
        try:
            connection.request("GET", path, headers={"Cookie": cookie} if cookie else {})
            response = connection.getresponse()
            return Reply(response.status, response.read().decode(), response.getheader("Cache-Status", ""))
        except (OSError, HTTPException) as error:
            connection.close()
            return Reply(body=repr(error))

    def fetch(self, host: Host, path: str) -> Reply:
        with closing(Connection(host, self.context)) as connection:
            return self.send(connection, path)

    def visit(self, host: Host) -> str:
        """Loads a cached page, a private one and a new one. Returns "ok", "slow" or "failed"."""
        number, start = next(self.numbers), time.monotonic()
        cookie = f"session={number}"
        with closing(Connection(host, self.context)) as connection:
            for path, user in [(f"/page/{number % PAGES}", ""), ("/account", cookie), (f"/new/{number}", "")]:
                min_version = self.application.min_version
                reply = self.send(connection, path, user)
                if reply.status in (0, 502, 503, 504):
                    self.errors.append((host, f"{reply.status} {reply.body.strip()[:150]}"))
                    return "failed"
                versions = range(min_version, self.application.version + 1)
                expected = [f"{version} {path} {user or 'everyone'}" for version in versions]
                with self.lock:
                    self.pages += 1
                    if reply.status != 200 or reply.body not in expected:
                        self.wrong_pages.append(f"{time.strftime('%T')} {host}, {path}, {versions}: {reply}")
        return "slow" if time.monotonic() - start > SLOW_SECONDS else "ok"

    def wait_for_service(self, host: Host) -> None:
        wait_until(f"pages from {host}", lambda: all(self.visit(host) != "failed" for _ in range(PAGES)))

    def send_visits(self, pool: ThreadPoolExecutor, stop: threading.Event) -> list[Visit]:
        visits: list[Visit] = []
        while not stop.is_set() and len(visits) < MAX_VISITS:
            start = time.monotonic()
            outcomes = [(host, pool.submit(self.visit, host)) for host in self.hosts]
            stop.wait(INTERVAL)
            visits += [Visit(host, time.monotonic() - start, outcome) for host, outcome in outcomes]
        return visits

    @contextmanager
    def measure(self, step: str, may_fail: Host | None = None) -> Iterator[None]:
        """Sends visitors during a step, and until all hosts serve again. Only `may_fail` may give them errors."""
        stop = threading.Event()
        self.errors.clear()
        with ThreadPoolExecutor(1000) as pool:
            sending = pool.submit(self.send_visits, pool, stop)
            try:
                yield
                for host in self.hosts:
                    self.wait_for_service(host)
            finally:
                stop.set()
        visits = sending.result()

        def add_seconds(host: Host, outcome: str) -> float:
            return sum(it.seconds for it in visits if it.host is host and it.outcome.result() == outcome)

        errors, slow = (" ".join(f"{add_seconds(host, outcome):4.1f}" for host in self.hosts)
                        for outcome in ["failed", "slow"])
        print(f"{step:<46} errors: {errors} s    slower than {SLOW_SECONDS} s: {slow} s")
        for (host, error), count in Counter(self.errors).most_common(3):
            print(f"    {count} at {host}: {error}")
        assert not self.wrong_pages, "\n".join([f"{len(self.wrong_pages)} wrong pages", *self.wrong_pages[:10]])
        unexpected = [f"{host}: {error}" for host, error in self.errors if host is not may_fail]
        assert not unexpected, "\n".join([f"{len(unexpected)} errors", *unexpected[:10]])
