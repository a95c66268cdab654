"""Causes failures in a cluster from `meridian init`, and checks that exactly the right alerts fire.

Prometheus runs the shipped prometheus-cluster.yml and alerts.yml, with shorter times.
"""

import contextlib
import errno
import json
import re
import shutil
import signal
import subprocess
import sys
import time
from dataclasses import dataclass
from pathlib import Path

from stage import MONITORING, ask, eventually
from support import TIME_SCALE, Failed, free_port

# Runs a command with a small file system of its own at the path in $0.
SMALL_DISK = [
    *("unshare", "--user", "--map-root-user", "--mount"),
    *("sh", "-c", 'mkdir -p "$0" && mount -t tmpfs -o size=96m,mode=700 tmpfs "$0" && exec "$@"'),
]
# They follow other failures after a time that depends on the speed of the machine.
SYMPTOMS = ("MeridianPurgesLate", "MeridianReplicaBehind")


@dataclass
class Node:
    name: str
    role: str
    directory: Path
    admin: str
    url: str
    process: subprocess.Popen | None = None

    @property
    def config(self):
        return self.directory / f"{self.role}.toml"

    def kill(self):
        self.process.kill()
        self.process.wait()


class Cluster:
    """Three replicas, two edges and a front door."""

    def __init__(self, stage, has_small_disks):
        self.stage = stage
        self.has_small_disks = has_small_disks
        self.nodes = {}
        self.create("control", ["init", "127.0.0.1", "--region", "fra", "--origin-networks", "127.0.0.0/8"])
        self.secrets = self.nodes["control-1"].directory / "secrets"
        for role, regions in [("control", ["iad", "nrt"]), ("edge", ["fra", "iad"]), ("front", ["fra"])]:
            for region in regions:
                self.join(role, region)
        eventually("the cluster has no problem", lambda: self.run("status", "--check"))

    def run(self, *arguments):
        """The JSON output of a command that succeeds."""
        directory = [] if "--dir" in arguments else ["--dir", self.nodes["control-1"].directory]
        command = [self.stage.meridian, *arguments, *directory, "--json"]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        if done.returncode != 0:
            raise Failed(f"meridian {arguments[0]}: {done.stdout[-2000:]}{done.stderr}")
        return json.loads(done.stdout)

    def create(self, role, command):
        directory = self.stage.folder.resolve() / f"node-{len(self.nodes)}"
        admin, http, https = (free_port() for _ in range(3))
        listeners = [] if role == "control" else ["--listen", f"127.0.0.1:{http}", "--https", f"127.0.0.1:{https}"]
        name = self.run(*command, "--dir", directory, "--port", str(admin), *listeners)["name"]
        self.nodes[name] = Node(name, role, directory, f"127.0.0.1:{admin}", f"http://127.0.0.1:{http}")
        self.start(self.nodes[name])

    def start(self, node):
        wrapper = [*SMALL_DISK, node.directory / "data"] if self.has_small_disks and node.role == "control" else []
        read_log = self.stage.start(node.name, [*wrapper, self.stage.meridian, node.role, "--config", node.config])
        node.process = self.stage.processes[-1]
        eventually(f"{node.name} listens", lambda: read_log() and ask(f"http://{node.admin}/healthz"))

    def restart(self, node, config):
        node.process.terminate()
        node.process.wait()
        node.config.write_text(config)
        self.start(node)

    @contextlib.contextmanager
    def fill_disk(self, replica):
        """Fills a small disk. Without one, which needs namespaces, the replica requires more space than there is."""
        if not self.has_small_disks:
            config = replica.config.read_text()
            self.restart(replica, f'{config}\n[journal]\nmin_free = "1024GiB"\n')
            yield
            self.restart(replica, config)
            return
        filler = Path(f"/proc/{replica.process.pid}/root{replica.directory}/data/filler")
        with filler.open("wb", buffering=0) as file:
            try:
                while True:
                    file.write(bytes(1 << 20))
            except OSError as error:
                if error.errno != errno.ENOSPC:
                    raise
        yield
        filler.unlink()

    def join(self, role, region):
        invited = eventually("the leader invites a node", lambda: self.run("invite", role, "--region", region))
        token = self.stage.folder / "join-token"
        token.write_text(invited["token"])
        self.create(role, ["join", invited["url"], "--token-file", token])

    def list_replicas(self, state):
        """The replicas that are `leader` or `follower`."""
        return [self.nodes[node["name"]] for node in self.run("node", "list")["nodes"] if node["state"] == state]

    def find_replicas(self):
        """The leader and the two followers, once all three run."""

        def list_all():
            replicas = self.list_replicas("leader") + self.list_replicas("follower")
            return len({replica.name for replica in replicas}) == 3 and replicas

        return eventually("a leader has two followers", list_all)

    def make_leader(self, replica):
        """Starts a transfer unless `replica` leads. Another one may win the election that follows."""
        leader, _, _ = self.find_replicas()
        if leader != replica:
            self.call(leader, "POST", "/v1/admin/transfer-leader", {"to": replica.name})

    def call(self, replica, method, path, body=None):
        """The response to a request with the operator's token."""
        token = (self.secrets / "token").read_text().strip()
        headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
        return json.loads(ask(f"http://{replica.admin}{path}", body, method, **headers)[1] or "{}")

    def start_prometheus(self):
        config = (MONITORING / "prometheus-cluster.yml").read_text()
        for number in (1, 2, 3):
            config = config.replace(f"10.0.0.{number}:8082", self.nodes[f"control-{number}"].admin)
        config = config.replace("scrape_interval: 15s", "scrape_interval: 1s\n  evaluation_interval: 1s")
        alerts = (MONITORING / "alerts.yml").read_text()
        # A rate needs two scrapes in its window, also on a slow machine.
        alerts = re.sub(r"\[\d+m\]", f"[{4 * TIME_SCALE}s]", re.sub(r"\bfor: \w+", "for: 1s", alerts))
        for secret in ("ca.pem", "read-token"):
            shutil.copy(self.secrets / secret, self.stage.folder)
        return self.stage.start_prometheus(config, alerts)


def expect_alerts(prometheus, cause, wanted, act=lambda: None):
    """Repeats `act` until exactly the `wanted` alerts are active, each as `name severity instance`."""
    start = time.monotonic()
    ignored = [name for name in SYMPTOMS if not any(one.startswith(name) for one in wanted)]

    def has_wanted():
        act()
        alerts = [alert for alert in prometheus.get("alerts")["alerts"] if alert["labels"]["alertname"] not in ignored]
        keys = ("alertname", "severity", "instance")
        found = {" ".join(alert["labels"].get(key, "") for key in keys).strip() for alert in alerts}
        if found != set(wanted):
            raise Failed(f"expected {sorted(wanted)}, found {sorted(found)}")
        return all(alert["state"] == "firing" for alert in alerts)

    eventually(f"the alerts name the cause: {cause}", has_wanted)
    print(f"{cause} ({time.monotonic() - start:.0f} s): {', '.join(wanted) or 'no alert'}", flush=True)


def check_discovery(cluster, prometheus):
    def is_complete():
        series = prometheus.get("query", query='meridian_build_info{job="meridian"}')["result"]
        return sorted(one["metric"]["instance"] for one in series) == sorted(cluster.nodes)

    eventually("Prometheus scrapes every node once", is_complete)
    urls = [target["scrapeUrl"] for target in prometheus.get("targets")["activeTargets"]]
    if sorted(urls) != sorted(f"https://{node.admin}/metrics" for node in cluster.nodes.values()):
        raise Failed(f"unexpected targets: {urls}")
    eventually("front doors report each region", lambda: prometheus.query('front_region_usable{region="iad"}'))
    expect_alerts(prometheus, "healthy", [])


def check_disks(cluster, prometheus):
    """The severity follows whether purges are refused."""
    leader, follower, _ = cluster.find_replicas()

    def purge():
        return cluster.call(leader, "POST", "/v1/purges", {"url": "/page"})

    def check_leader(full):
        wanted = [f"MeridianControlDiskFull critical {full.name}"]
        expect_alerts(prometheus, "the leader's disk is full", wanted, lambda: cluster.make_leader(full))
        eventually("a purge is refused", lambda: purge().get("code") == "disk_full")

    with cluster.fill_disk(follower):
        expect_alerts(prometheus, "a follower's disk is full", [f"MeridianFollowerDiskFull warning {follower.name}"])
        eventually("a purge succeeds", lambda: "code" not in purge())
        if not cluster.has_small_disks:  # the leader would not lead after a restart
            check_leader(follower)
    if cluster.has_small_disks:
        leader, _, _ = cluster.find_replicas()
        with cluster.fill_disk(leader):
            check_leader(leader)


def check_site(cluster, prometheus):
    replica = cluster.nodes["control-1"]

    def change_site(method, body=None):
        path = "/v1/config/site/shop"
        eventually("the site changes", lambda: "code" not in cluster.call(replica, method, path, body))

    def send_requests():
        for _ in range(5):
            _, body = ask(f"{cluster.nodes['fra-1'].url}/?{time.monotonic_ns()}", Host="shop.example")
        return body

    change_site("PUT", {"value": {"hosts": ["shop.example"], "origins": ["nowhere"]}})
    refusals = [f"MeridianSiteRefused warning {edge}" for edge in ("fra-1", "iad-1")]
    expect_alerts(prometheus, "a site is rejected", refusals)

    port = free_port()
    pages = cluster.stage.folder / "pages"
    pages.mkdir()
    (pages / "index.html").write_text("shop")
    cluster.stage.start("origin", [sys.executable, "-m", "http.server", "-b", "127.0.0.1", "-d", pages, str(port)])
    origin = cluster.stage.processes[-1]
    eventually("the origin listens", lambda: ask(f"http://127.0.0.1:{port}/"))
    change_site("PUT", {"value": {"hosts": ["shop.example"], "origin": f"http://127.0.0.1:{port}"}})
    eventually("the site is served", lambda: send_requests() == "shop")
    origin.kill()
    wanted = ["MeridianOriginUnavailable critical", "MeridianServerErrors critical"]
    expect_alerts(prometheus, "the origin is down", wanted, send_requests)
    change_site("DELETE")


def check_lost_nodes(cluster, prometheus, is_complete):
    down = []

    def kill(node):
        node.kill()
        down.append(f"MeridianNodeDown warning {node.name}")

    kill(cluster.nodes["iad-1"])
    expect_alerts(prometheus, "an edge is down", down)
    if is_complete:
        last = cluster.nodes["fra-1"].process
        last.send_signal(signal.SIGSTOP)
        try:
            wanted = [*down, "MeridianNodeDown warning fra-1", "MeridianNoEdge critical"]
            expect_alerts(prometheus, "every edge is down", wanted)
        finally:
            last.send_signal(signal.SIGCONT)

    # The leader survives longest: it keeps its role without a majority, which must not hide the loss.
    leader, first, second = cluster.find_replicas()
    kill(first)
    expect_alerts(prometheus, "a replica is down", down)
    kill(second)
    expect_alerts(prometheus, "the quorum is lost", [*down, "MeridianNoQuorum critical"])
    kill(leader)
    wanted = [*down, "MeridianControlPlaneDown critical"]
    expect_alerts(prometheus, "every replica is down", wanted)
    return wanted


def check_failures(stage, is_complete):
    cluster = Cluster(stage, has_small_disks=is_complete)
    prometheus = cluster.start_prometheus()
    server = stage.processes[-1]
    check_discovery(cluster, prometheus)
    check_disks(cluster, prometheus)
    check_site(cluster, prometheus)
    active = check_lost_nodes(cluster, prometheus, is_complete)
    if is_complete:
        eventually("purges are half a minute late", lambda: prometheus.query("edge_control_staleness_seconds > 30"))
        expect_alerts(prometheus, "purges are late", [*active, "MeridianPurgesLate warning fra-1"])
        server.kill()
        server.wait()
        shutil.rmtree(stage.folder / "series")  # or the last samples would apply for five minutes
        expect_alerts(cluster.start_prometheus(), "Prometheus starts without replicas", ["MeridianNoTargets critical"])
