"""A single edge with a disk, which `meridian seed --crawl --for-outage` fills."""

import json
import pathlib
import subprocess

from relay import Relay
from stage import Stage
from support import free_port

RENDER = pathlib.Path(__file__).resolve().with_name("render.mjs")


def render_pages(stage: Stage, site: str, targets: list[str]) -> list[str]:
    """Returns the title and the styles that Chromium shows, for a guest and for a visitor with a consent cookie."""
    urls = [site + target for target in targets for _ in range(2)]
    address = site.removeprefix("http://")
    return [json.dumps(page).replace(address, "") for page in json.loads(stage.run("node", RENDER, *urls))]


class SeededEdge:
    def __init__(self, stage: Stage, program: str, relay: Relay, host: str) -> None:
        self.stage, self.program, self.port, self.admin = stage, program, free_port(), f"127.0.0.1:{free_port()}"
        self.file = stage.folder / "seeded.toml"
        self.file.write_text(f'origin = "http://127.0.0.1:{relay.server_port}"\npreserve_host = true\n')
        self.process = self.start_edge()
        self.start = f"http://{host}:{self.port}/"
        self.summary = ""

    def seed_pages(self) -> None:
        command = ["seed", "--crawl", self.start, "--for-outage", "7d", "--edge", self.admin]
        self.summary = self.stage.run(self.program, *command)

    def start_edge(self) -> subprocess.Popen[bytes]:
        log = self.stage.start(self.program, "edge", self.file, "--listen", f"127.0.0.1:{self.port}", "--admin",
                               self.admin, "--disk", self.stage.folder / "disk")
        lines = ["disk cache index loaded", "listening"]
        self.stage.wait_until("the edge has read its disk", lambda: all(line in log.read_text() for line in lines))
        return self.stage.processes[-1][0]

    def restart_edge(self) -> None:
        self.process.terminate()
        self.process.wait()
        self.stage.processes = [entry for entry in self.stage.processes if entry[0] is not self.process]
        self.process = self.start_edge()
