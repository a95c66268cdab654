"""The processes of one application and its CDN, and clients with cookies."""

import contextlib
import dataclasses
import http.client
import http.cookies
import json
import os
import pathlib
import re
import signal
import subprocess
import tempfile
import time
import urllib.parse

from support import Failed, free_port, is_listening, wait_until

REGIONS = "fra,iad,sin"
TIMEOUT = 180


def claim(text, holds, details=""):
    if not holds:
        raise SystemExit(f"FAIL {text}\n{details}")
    print("ok  ", text, flush=True)


@dataclasses.dataclass
class Page:
    status: int
    headers: http.client.HTTPMessage
    text: str = dataclasses.field(repr=False)

    @property
    def is_hit(self):
        return "; hit" in self.headers.get("cache-status", "")

    @property
    def ttl(self):
        found = re.search(r"ttl=(\d+)", self.headers.get("cache-status", ""))
        return int(found[1]) if found else 0

    def __repr__(self):
        return f"{self.status}\n{self.headers}{self.text[-300:]}"


class Visitor:
    """Keeps cookies, and names the site's address at whichever edge it asks."""

    def __init__(self, stage, **cookies):
        self.stage, self.cookies = stage, cookies

    def send(self, target, form=None, address=None, method=None, headers=()):
        headers = {"Host": self.stage.site, **dict(headers)}
        if self.cookies:
            headers["Cookie"] = "; ".join(f"{name}={value}" for name, value in self.cookies.items())
        if form is not None:
            headers["Content-Type"] = "application/x-www-form-urlencoded"
        with contextlib.closing(http.client.HTTPConnection(address or self.stage.site, timeout=TIMEOUT)) as client:
            body = None if form is None else urllib.parse.urlencode(form)
            client.request(method or ("GET" if form is None else "POST"), target, body, headers)
            response = client.getresponse()
            for line in response.headers.get_all("set-cookie", []):
                for name, cookie in http.cookies.SimpleCookie(line).items():
                    self.cookies[name] = cookie.coded_value
                    if cookie["max-age"] == "0":
                        del self.cookies[name]
            return Page(response.status, response.headers, response.read().decode(errors="replace"))

    def visit_all(self, target, headers=()):
        return [self.send(target, address=edge, headers=headers) for edge in self.stage.edges]


class Stage(contextlib.ExitStack):
    def __init__(self, meridian, packages):
        super().__init__()
        self.meridian, self.packages, self.port = meridian, packages, free_port()
        self.folder = pathlib.Path(self.enter_context(tempfile.TemporaryDirectory()))
        self.origin, self.site, self.edges, self.processes = f"http://127.0.0.1:{self.port}", None, [], []

    def run(self, *command, **variables):
        ended = subprocess.run(command, cwd=self.folder, env=os.environ | variables, capture_output=True, text=True)
        if ended.returncode != 0:
            raise SystemExit(f"{command[:3]} failed:\n{ended.stdout}{ended.stderr}")
        return ended.stdout

    def start(self, *command, **variables):
        """Returns the path of its log."""
        log = self.folder / f"{time.monotonic_ns()}.log"
        with log.open("w") as output:
            process = subprocess.Popen(command, cwd=self.folder, env=os.environ | variables, stdout=output,
                                       stderr=output, start_new_session=True)
        self.processes.append((process, log))
        self.callback(process.wait)
        self.callback(lambda: process.poll() is None and os.killpg(process.pid, signal.SIGTERM))
        return log

    def stop(self, program):
        for process, log in [entry for entry in self.processes if entry[0].args[0] == program]:
            os.killpg(process.pid, signal.SIGTERM)
            process.wait()
            self.processes.remove((process, log))

    def wait_until(self, what, is_done, timeout=TIMEOUT, pause=0.01):
        """Returns the seconds that it took."""
        began = time.monotonic()
        try:
            wait_until(what, is_done, timeout, pause, processes=[process for process, _ in self.processes])
        except Failed as failure:
            logs = "\n".join(log.read_text()[-1500:] for _, log in self.processes)
            raise SystemExit(f"FAIL {failure}\n{logs}") from None
        return time.monotonic() - began

    def start_cdn(self, preset):
        self.start_cluster(self.origin, "--preset", preset)

    def start_cluster(self, *arguments):
        self.start(self.meridian, "up", *arguments, "--regions", REGIONS, "--port", "0")
        file = self.folder / ".meridian/cluster.json"
        self.wait_until("the CDN runs", file.exists)
        cluster = json.loads(file.read_text())
        self.site = cluster["site"].removeprefix("http://")
        self.edges = [edge["url"].removeprefix("http://") for edge in cluster["edges"]]

    def list_edges(self):
        return json.loads((self.folder / ".meridian/cluster.json").read_text())["edges"]

    def call_edges(self, target, body=None):
        """Yields the JSON response of each admin listener."""
        token = (self.folder / ".meridian/token").read_text().strip()
        headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
        for edge in self.list_edges():
            address = edge["admin"].removeprefix("http://")
            with contextlib.closing(http.client.HTTPConnection(address, timeout=TIMEOUT)) as client:
                client.request("POST" if body else "GET", target, body and json.dumps(body), headers)
                yield json.load(client.getresponse())

    def kill_edges(self):
        """Returns when `up` has restarted them, and they have read their disks."""
        def list_disks():
            return [status["disk"] for status in self.call_edges("/v1/status")]
        self.wait_until("the disks are written", lambda: all(disk["waiting_bytes"] == 0 for disk in list_disks()))
        killed = [edge["pid"] for edge in self.list_edges()]
        for pid in killed:
            os.kill(pid, signal.SIGKILL)
        self.wait_until("the edges run", lambda: all(edge["pid"] not in [None, *killed] for edge in self.list_edges()))
        self.wait_until("the disks are read", lambda: all(disk["state"] == "on" for disk in list_disks()))

    def serve(self, *command, **variables):
        self.start(*command, **variables)
        self.wait_until("the application runs", lambda: is_listening(("127.0.0.1", self.port)))

    def check_cached(self, *targets):
        for target in targets:
            Visitor(self).visit_all(target)
            pages = Visitor(self, _ga="GA1.1.7").visit_all(f"{target}?utm_source=mail")
            are_hits = all(page.status == 200 and page.is_hit for page in pages)
            claim(f"{target} is a hit in every region, also with analytics", are_hits, pages)

    def check_update(self, target, text, other):
        """Call it after an edit. The purge must be in the history, as the end of a TTL would also bring it."""
        def is_updated():
            return all(text in page.text for page in Visitor(self).visit_all(target))
        seconds = self.wait_until("every region has the edit", is_updated)
        history = self.run(self.meridian, "purge", "history", "--last", "100")
        text = f"a purge brought the edit to every region, {seconds:.2f} s after it was saved"
        claim(text, target in history, history)
        pages = Visitor(self).visit_all(other)
        claim(f"{other} stays a hit", all(page.is_hit for page in pages), pages)

    def run_preset_tests(self, preset):
        self.run(self.meridian, "site", "test", "--preset", preset, "--origin", self.origin, "--host", self.site)
        claim("the tests of the preset pass", True)

    def check_preset(self, preset):
        """The tests that ship with the preset, and the advice of `up` without it."""
        self.run_preset_tests(preset)
        small = ["--regions", "fra", "--replicas", "1", "--port", "0", "--dir", "plain"]
        log = self.start(self.meridian, "up", self.origin, *small)
        self.wait_until("up suggests the preset", lambda: f"--preset {preset}" in log.read_text())
        claim("up suggests the preset", True)
