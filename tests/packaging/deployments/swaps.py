"""Recreates every container of deploy/app in each round, under load, and makes pairs of them swap addresses.

A pair is replaced while its peers keep running, as only those can remember the old addresses. Requests may fail
meanwhile. None may get the page of the other application, or reach a drained edge.
"""

import itertools
import json
import os
import shutil
import socket
import ssl
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.client import HTTPConnection, HTTPException
from pathlib import Path

from commands import copy_scripts, run
from containers import IMAGE, build_image, describe_host_program, fetch, open_project
from support import free_port, wait_until

ROUNDS = int(os.environ["ROUNDS"])
QUORUM_SECONDS = 15
PORTS = {f"{name}_PORT": str(free_port()) for name in ["HTTP", "HTTPS", "CONSOLE"]}
PROGRAM = Path(__file__).with_name("named_app.py").read_text()
APPS = ["shop", "blog"]
BLOG_SITE = 'origin = "http://blog:8000"\nhosts = ["blog.example"]\ncertificate = "local"\n'
REGIONS = ["iad", "fra", "nrt"]
REPLICAS = ["control-1", "control-2", "control-3"]
EDGES = [f"{region}-1" for region in REGIONS]
OTHERS = ["front", "front-1", "front-2", "console"]
NETWORKS = {"cluster": "10.213.114", "origin": "10.213.115"}
PAGE_NUMBERS = itertools.count()


class Project:
    """The Compose project, with a fixed address for each application, replica and edge."""

    def __init__(self, compose):
        self.compose = compose
        self.addresses = {
            name: f"{NETWORKS['origin' if name in APPS else 'cluster']}.{number}"
            for number, name in enumerate(APPS + REPLICAS + EDGES, start=10)
        }
        self.write_override()

    def write_override(self):
        # Docker passes the name of a missing container on to this server, and not to that of the machine.
        services = {name: {"dns": "127.0.0.1"} for name in [*self.addresses, *OTHERS, "site"]}
        for name, address in self.addresses.items():
            services[name]["networks"] = {"origin" if name in APPS else "cluster": {"ipv4_address": address}}
        for name in APPS:
            services[name] |= describe_host_program(["/usr/bin/python3", "-c", PROGRAM], environment={"NAME": name})
        networks = {
            name: {"ipam": {"config": [{"subnet": f"{net}.0/24", "ip_range": f"{net}.128/25", "gateway": f"{net}.1"}]}}
            for name, net in NETWORKS.items()
        }
        Path("compose.override.yaml").write_text(json.dumps({"services": services, "networks": networks}))

    def recreate(self, *names):
        run(*self.compose, "up", "--detach", "--no-deps", "--force-recreate", *names)

    def swap(self, one, other):
        run(*self.compose, "rm", "--stop", "--force", one, other)
        self.addresses[one], self.addresses[other] = self.addresses[other], self.addresses[one]
        self.write_override()
        self.recreate(one, other)

    def run_meridian(self, *words):
        return run(*self.compose, "exec", "-T", "console", "/meridian", *words)

    def has_quorum(self, replica):
        """Whether it answers under its own name, is in touch with all others, and can confirm a read."""
        token = ["--oauth2-bearer", Path("../.meridian/read-token").read_text(), "--max-time", "3"]
        tls = ["--cacert", "../.meridian/identity/ca.pem", "--connect-to", f"::{self.addresses[replica]}:8080"]
        api = "https://control.meridian.internal/v1"
        status, edges = (fetch(f"{api}/{it}", *token, *tls) for it in ["status", "edges"])
        if (status.status, edges.status) != (200, 200):
            return False
        report = json.loads(status.body)
        assert report["name"] == replica, report
        return not {"no_quorum", "replica_unreachable"} & {problem["code"] for problem in report["problems"]}

    def wait_for_quorum(self):
        """Returns the seconds that it took."""
        start = time.monotonic()
        wait_until("a quorum at every replica", lambda: all(map(self.has_quorum, REPLICAS)), seconds=QUORUM_SECONDS)
        return time.monotonic() - start


class Connection(HTTPConnection):
    """HTTPS to the front doors."""

    def __init__(self, app, context):
        super().__init__(f"{app}.example", int(PORTS["HTTPS_PORT"]))
        self.context = context

    def connect(self):
        plain = socket.create_connection(("127.0.0.1", self.port), timeout=10)
        self.sock = self.context.wrap_socket(plain, server_hostname=self.host)


class Visitors:
    """Checks every response, and collects the violations."""

    def __init__(self):
        self.context = ssl.create_default_context(cafile="../.meridian/local-ca/ca.pem")
        self.stop = threading.Event()
        self.lock = threading.Lock()
        self.counts = Counter()
        self.violations = []
        self.drained = None

    def visit(self, connection, region, method, path):
        """Returns the edge that has served the page, or None."""
        drained = self.drained
        try:
            connection.request(method, f"{path}?meridian-from={region}")
            response = connection.getresponse()
            status, body, cache = response.status, response.read().decode(), response.getheader("Cache-Status", "")
        except (OSError, HTTPException):
            connection.close()
            status, body, cache = 0, "", ""
        edge = cache.rpartition(",")[2].partition(";")[0].strip()
        what = f"{time.strftime('%T')} {method} {connection.host}{path} from {region}: {body!r}, {cache}"
        with self.lock:
            self.counts["served" if status == 200 else "failed"] += 1
            if status == 200 and body != f"{connection.host.partition('.')[0]} {method} {path}":
                self.violations.append(f"a wrong page: {what}")
            if edge == drained == self.drained:
                self.violations.append(f"a visitor at a drained edge: {what}")
        return edge if status == 200 else None

    def browse(self, app, region):
        """Until the end: a new page, a POST, and the page before, which a wrong response may have filled."""
        last = "/"
        while not self.stop.is_set():
            with closing(Connection(app, self.context)) as connection:
                for _ in range(5):
                    page = f"/{next(PAGE_NUMBERS)}"
                    for method, path in [("GET", page), ("POST", "/form"), ("GET", last)]:
                        self.visit(connection, region, method, path)
                        self.stop.wait(0.1)
                    last = page

    def find_edge(self, app, region):
        with closing(Connection(app, self.context)) as connection:
            return self.visit(connection, region, "GET", f"/{next(PAGE_NUMBERS)}")

    def check(self):
        assert not self.violations, "\n".join([f"{len(self.violations)} violations", *self.violations[:10]])

    def wait_for_edges(self, region, edges):
        """Until new pages of both applications come from these edges: so often in a row that both front doors agree."""
        def is_steady():
            self.check()
            return all(self.find_edge(app, region) in edges for app in APPS * 5)
        wait_until(f"visitors from {region} at {edges}", is_steady)

    def wait_for_all_regions(self):
        for region, edge in zip(REGIONS, EDGES, strict=True):
            self.wait_for_edges(region, [edge])


def rotate(names, number):
    return names[number % 3:] + names[:number % 3]


def swap_applications(project, visitors, _number):
    project.swap(*APPS)
    visitors.wait_for_all_regions()


def swap_replicas(project, _visitors, number):
    one, other, third = rotate(REPLICAS, number)
    project.swap(one, other)
    seconds = project.wait_for_quorum()
    project.recreate(third)
    print(f"  a quorum {seconds:.1f} s after the swap, and {project.wait_for_quorum():.1f} s after the third replica")


def swap_edges(project, visitors, number):
    """The drained edge gets the address at which the front doors have reached an active one."""
    active, drained, third = rotate(REGIONS, number)
    project.run_meridian("region", drained, "drain")
    visitors.wait_for_edges(drained, [f"{active}-1", f"{third}-1"])
    visitors.drained = f"{drained}-1"
    project.swap(f"{active}-1", f"{drained}-1")
    visitors.wait_for_edges(active, [f"{active}-1"])
    visitors.drained = None
    project.run_meridian("region", drained, "undrain")
    project.recreate(f"{third}-1")


def recreate_others(project, visitors, _number):
    project.recreate(*OTHERS)
    visitors.wait_for_all_regions()
    project.wait_for_quorum()


def run_rounds(project, visitors):
    for number in range(ROUNDS):
        for step in [swap_applications, swap_replicas, swap_edges, recreate_others]:
            print(f"{time.strftime('%T')} round {number + 1}: {step.__name__}")
            step(project, visitors, number)
            visitors.check()
    print(f"{time.strftime('%T')} all containers at once")
    run(*project.compose, "up", "--detach", "--force-recreate", *APPS, *REPLICAS, *EDGES, *OTHERS)
    project.wait_for_quorum()
    visitors.wait_for_all_regions()


def check_swaps(project):
    run(*project.compose, "up", "--detach", *APPS, "console")
    project.run_meridian("site", "put", "blog", "/etc/meridian/blog.toml")
    visitors = Visitors()
    visitors.wait_for_all_regions()
    visitors.counts.clear()
    with ThreadPoolExecutor(len(APPS) * len(REGIONS)) as pool:
        browsing = [pool.submit(visitors.browse, app, region) for app in APPS for region in REGIONS]
        try:
            run_rounds(project, visitors)
        finally:
            visitors.stop.set()
    for visitor in browsing:
        visitor.result()
    visitors.check()
    print(f"{ROUNDS} rounds: no wrong page and no visitor at a drained edge among {visitors.counts['served']} pages; "
          f"{visitors.counts['failed']} requests failed")


build_image()
os.environ.update(PORTS, ORIGIN="http://shop:8000", DOMAIN="shop.example", CERTIFICATE="local", BIND="127.0.0.1",
                  MERIDIAN_IMAGE=IMAGE, COMPOSE_PROJECT_NAME="meridian-swaps-test")
with copy_scripts() as folder:
    os.chdir(shutil.copytree("deploy/app", folder / "app", ignore=shutil.ignore_patterns(".env")))
    run("../prepare")
    Path("config/blog.toml").write_text(BLOG_SITE)
    with open_project() as compose:
        check_swaps(Project(compose))
