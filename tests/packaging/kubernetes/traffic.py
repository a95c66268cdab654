"""Clients of the Service `front`. They check every body, and retry nothing."""

import itertools
import os
import socket
import ssl
import threading
import time
from collections import Counter
from contextlib import closing
from http.client import HTTPConnection, HTTPException

from cluster import HOME
from commands import MERIDIAN, attempt
from release import REGIONS, find_address, read_secret
from support import TIME_SCALE

import origin

PAGES = [f"/page/{number}" for number in range(100)]
# A request can itself move a page to another edge, so the others get none until the end.
HOT_PAGES = PAGES[:10]
PURGED_PAGES = [f"/news/{number}" for number in range(100)]
CHUNK = 16 << 10
AUTHORITY = f"{HOME}/deploy/.meridian/identity/ca.pem"


class Client:
    def __init__(self, service="front"):
        self.address = find_address(service)
        self.tls = ssl.create_default_context(cafile=HOME / "shop.pem")

    def connect(self, port=443):
        stream = socket.socket()
        stream.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 2 * CHUNK)  # or the kernel would take a whole file
        stream.settimeout(120 * TIME_SCALE)
        stream.connect((self.address, port))
        connection = HTTPConnection("shop.example")
        connection.auto_open = False
        connection.sock = self.tls.wrap_socket(stream, server_hostname="shop.example") if port == 443 else stream
        return closing(connection)

    def fetch(self, target, port=443, headers=None):
        with self.connect(port) as connection:
            connection.request("GET", target, headers=headers or {})
            response = connection.getresponse()
            response.body = response.read()
            return response

    def check_pages(self, paths, regions=REGIONS):
        with self.connect() as connection:
            for path, region in itertools.product(paths, regions):
                check_response(send_request(connection, path, region), path)


def send_request(connection, path, region):
    connection.request("GET", f"{path}?meridian-from={region}")
    return connection.getresponse()


def check_response(response, path, pause=lambda: None):
    described = f"{path}: {response.status} {response.getheader('cache-status')}"
    if path in PURGED_PAGES and not origin.servers and response.status in (502, 503, 504):
        response.read()
        return
    assert response.status == 200, f"{described}: {response.read(300)}"
    body = origin.build_body(path)
    for offset in range(0, len(body), CHUNK):
        chunk = response.read(CHUNK)
        expected = body[offset:offset + CHUNK]
        assert expected.startswith(chunk), f"{described}: wrong at byte {offset}: {chunk[:30]}"
        assert chunk == expected, f"{described}: cut at byte {offset + len(chunk)}"
        pause()
    assert not response.read(), f"{described}: too long"


def purge_page(path):
    origin.versions[path] += 1
    result = attempt(
        MERIDIAN, "purge", f"https://shop.example{path}", "--wait=effective", f"--timeout={5 * TIME_SCALE}s",
        "--control=https://control.meridian.svc.cluster.local:8080",
        env=os.environ | {"MERIDIAN_TOKEN": read_secret("token"), "MERIDIAN_AUTHORITY": AUTHORITY},
    )
    assert result.returncode == 0, result.stdout + result.stderr


def count_origin_requests():
    return sum(origin.requests[path] for path in PAGES)


class Traffic:
    """Fills the caches. Inside `with`, requests, downloads and purges run, and none of them may fail."""

    def __init__(self, download_seconds=60, has_purges=True):
        self.client = Client()
        self.download_seconds = download_seconds
        self.stopped = threading.Event()
        self.counts = Counter()
        self.failures = []
        self.refetched_share = None
        self.client.check_pages([*PAGES, *PURGED_PAGES, "/large"])
        self.origin_requests = count_origin_requests()
        jobs = [("requests", self.request_page, 0.2, list(itertools.product(HOT_PAGES, REGIONS)))]
        jobs += [("downloads", self.download_file, 0.5, [(region,)]) for region in REGIONS]
        if has_purges:
            jobs.append(("purges", self.replace_page, 1, [(path,) for path in PURGED_PAGES]))
        self.threads = [threading.Thread(target=self.repeat_job, args=job) for job in jobs]

    def repeat_job(self, name, job, pause, inputs):
        for arguments in itertools.cycle(inputs):
            self.counts[name] += 1
            try:
                job(*arguments)
            except (AssertionError, OSError, HTTPException) as error:
                self.failures.append(f"{time.strftime('%T', time.gmtime())} {name} {arguments}: {error!r}")
            if self.stopped.wait(pause):
                return

    def request_page(self, path, region):
        self.client.check_pages([path], [region])

    def download_file(self, region):
        pause = self.download_seconds * CHUNK / len(origin.FILES["/large"])
        with self.client.connect() as connection:
            check_response(send_request(connection, "/large", region), "/large", lambda: self.stopped.wait(pause))

    def replace_page(self, path):
        purge_page(path)
        for region in REGIONS:
            self.request_page(path, region)

    def __enter__(self):
        for thread in self.threads:
            thread.start()
        return self

    def __exit__(self, error, *_):
        self.stopped.set()
        for thread in self.threads:
            thread.join()
        counts = ", ".join(f"{count} {name}" for name, count in self.counts.items())
        print(f"{counts}: {len(self.failures)} failed", *self.failures[:30], sep="\n")
        if error:
            return
        self.client.check_pages([*PAGES, *PURGED_PAGES])
        self.refetched_share = (count_origin_requests() - self.origin_requests) / (len(PAGES) * len(REGIONS))
        print(f"{self.refetched_share:.0%} of the cached pages were fetched again")
        assert not self.failures, self.failures[0]
