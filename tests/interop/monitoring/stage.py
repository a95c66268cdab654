"""What the checks start: a cluster, and a Prometheus that reads it. All of it ends with the stage."""

import json
import os
import re
import subprocess
import tempfile
import urllib.error
import urllib.parse
import urllib.request
from pathlib import Path

from support import TIME_SCALE, Failed, wait_until

MONITORING = Path("deploy/monitoring")
PATIENCE = 60 * TIME_SCALE  # seconds


class KeepRedirects(urllib.request.HTTPRedirectHandler):
    def redirect_request(self, *_):
        return None


OPENER = urllib.request.build_opener(urllib.request.ProxyHandler({}), KeepRedirects)


def ask(url, body=None, method=None, **fields):
    """The fields and the text of an answer, whatever its status."""
    data = None if body is None else json.dumps(body).encode()
    request = urllib.request.Request(url, data=data, headers=fields, method=method)
    try:
        answer = OPENER.open(request, timeout=PATIENCE)
    except urllib.error.HTTPError as error:
        answer = error
    with answer:
        return answer.headers, answer.read().decode()


def eventually(what, condition):
    """Waits until `condition` gives something true. What it raises meanwhile is told at the end."""
    return wait_until(what, condition, tolerate=(Failed, OSError, ValueError))


class Stage:
    """A cluster of `meridian up` and a Prometheus with the configuration that users get."""

    def __init__(self, meridian):
        self.meridian = meridian
        self.processes = []

    def __enter__(self):
        self.temporary = tempfile.TemporaryDirectory(prefix="meridian-monitoring-")
        self.folder = Path(self.temporary.name)
        return self

    def __exit__(self, *_):
        for process in reversed(self.processes):
            process.terminate()
            try:
                process.wait(20)
            except subprocess.TimeoutExpired:
                process.kill()
                process.wait()
        self.temporary.cleanup()

    def start(self, name, command):
        """Starts a program; its output is in the file `name`.log."""
        log = self.folder / f"{name}.log"
        home = {"HOME": str(self.folder), "XDG_DATA_HOME": ""}
        with log.open("w") as output:
            process = subprocess.Popen(command, stdout=output, stderr=output, env=os.environ | home)
        self.processes.append(process)

        def said():
            text = log.read_text()
            if process.poll() is not None:
                raise SystemExit(f"FAILED: {name} ended:\n{text[-5000:]}")
            return text

        return said

    def cluster(self):
        """Starts the CDN; returns its description, and the targets that it names to Prometheus."""
        folder = self.folder / "cdn"
        size = ["--regions", "fra,iad", "--replicas", "3", "--port", "0"]
        said = self.start("meridian", [self.meridian, "up", *size, "--dir", str(folder)])
        eventually("the cluster is ready", lambda: said() and (folder / "cluster.json").exists())
        described = json.loads((folder / "cluster.json").read_text())
        described["token"] = (folder / "token").read_text().strip()
        return described, json.loads((folder / "prometheus.json").read_text())

    def prometheus(self):
        """Starts Prometheus with the shipped configuration; returns its address. It only asks more often."""
        config = (MONITORING / "prometheus.yml").read_text()
        targets = self.folder / "cdn/prometheus.json"
        for shipped, here in [
            ("../../.meridian/prometheus.json", str(targets)),
            ("scrape_interval: 15s", "scrape_interval: 2s\n  evaluation_interval: 2s"),
        ]:
            if shipped not in config:
                raise Failed(f"prometheus.yml does not have {shipped}")
            config = config.replace(shipped, here)
        return self.start_prometheus(config, (MONITORING / "alerts.yml").read_text())

    def start_prometheus(self, config, alerts):
        """Starts Prometheus with these two files."""
        (self.folder / "prometheus.yml").write_text(config)
        (self.folder / "alerts.yml").write_text(alerts)
        command = [
            "prometheus",
            f"--config.file={self.folder / 'prometheus.yml'}",
            f"--storage.tsdb.path={self.folder / 'series'}",
            "--web.listen-address=127.0.0.1:0",
        ]
        said = self.start("prometheus", command)
        line = re.compile(r'msg="Listening on" address=(\S+)')
        address = eventually("Prometheus listens", lambda: line.search(said()))
        return Prometheus(f"http://{address[1]}")


class Prometheus:
    """The API of a running Prometheus."""

    def __init__(self, url):
        self.url = url

    def get(self, path, **parameters):
        _, text = ask(f"{self.url}/api/v1/{path}?{urllib.parse.urlencode(parameters)}")
        answer = json.loads(text)
        if answer["status"] != "success":
            raise Failed(f"{parameters}: {answer['error']}")
        return answer["data"]

    def query(self, expression):
        """The values of an expression now, without those that are no number."""
        values = [one["value"][1] for one in self.get("query", query=expression)["result"]]
        return [value for value in values if value != "NaN"]

    def known(self):
        """The names of all metrics, also of those that have no series now."""
        names = set(self.get("label/__name__/values"))
        return names | set(self.get("metadata"))
