"""Pastes every line that `up`, `traffic misses` and `outage` print, one report at a time, until none has a new one.

After each, new visitors come through a cold cache. They must see what they see without a cache, and get no fewer hits.
"""

import json
import math
import re
import shlex
import subprocess

from application import Application
from caches import start_relay
from checks import check_direct_visitors, compare_visits
from measure import QUIET_SECONDS, Crowd
from recording import record_visit
from stage import Stage, claim

DEFAULT_NAMES = ["flask", "django", "dokuwiki", "wordpress", "wordpress-plain", "phpmyadmin"]
VISITORS = 8
MAX_LINES = 24
WIDTH = 100
MAX_ROUNDS = 8
# Without these, a report that advises nothing would pass.
MUST_GAIN = {"flask", "wordpress-plain"}

EVENT = re.compile(r"^\d\d:\d\d:\d\d  up {10}(.*(?:\n  .*)*)", re.MULTILINE)
CODE = re.compile(r"^ {4,}(\[.*\]|[\w.]+ = .*|[\w-]+: \S+|meridian .*)$")


class Reader:
    """A user who runs `up URL`, and does what it says."""

    def __init__(self, stage: Stage, crowd: Crowd) -> None:
        self.stage, self.crowd = stage, crowd
        self.origin = f"http://127.0.0.1:{crowd.relay.server_port}"
        self.settings: list[str] = []
        self.rules: list[str] = []
        self.flags: list[str] = []
        self.commands: list[str] = []
        self.pasted: set[str] = set()

    def run_command(self, *words: str) -> str:
        return self.stage.run(self.stage.meridian, *words)

    def restart_up(self) -> str:
        """Returns its hints."""
        self.stage.stop(self.stage.meridian)
        site = self.origin
        if self.settings or self.rules:
            site = "site.toml"
            (self.stage.folder / site).write_text("\n".join([f'origin = "{self.origin}"', *self.settings, *self.rules]))
        relay = self.crowd.relay
        relay.requests.clear()
        log = self.stage.start(self.stage.meridian, "up", site, "--fresh", "--port", "0", *self.flags)
        self.stage.wait_until("up has probed the origin", lambda: relay.requests and "Ready" in log.read_text())
        self.crowd.wait_for_origin(QUIET_SECONDS)
        self.crowd.site = json.loads((self.stage.folder / ".meridian/cluster.json").read_text())["site"]
        for command in self.commands:
            # A seed fails if one of its URLs turns out not to be cacheable.
            ended = subprocess.run([self.stage.meridian, *shlex.split(command)[1:]], cwd=self.stage.folder,
                                   capture_output=True, text=True)
            claim("the pasted command is valid", ended.returncode in (0, 1), ended)
        events = EVENT.findall(log.read_text())
        claim("up has no warning", not any(line.startswith("warning") for line in events), events)
        return "\n".join(events)

    def paste_lines(self, report: str) -> bool:
        """Returns whether `report` had anything new."""
        blocks = re.findall(r"--preset \w+", report)
        for line in report.splitlines():
            if not (found := CODE.match(line)) or found[1].startswith("origin = "):
                continue
            if re.match(r"when\.|default_ttl|last_resort|stale_while|cookies\.|query\.|drop =", found[1]):
                blocks[-1] += "\n" + found[1]
            else:
                blocks.append(found[1])
        blocks = [block for block in blocks if block not in self.pasted]
        self.pasted.update(blocks)
        for block in blocks:
            claim("a fix has at most three lines", block.count("\n") < 3, block)
            if block.startswith("--"):
                self.flags += block.split()
            elif block.startswith("meridian "):
                self.commands.append(block)
            elif block.startswith("["):
                self.rules.append(block)
            elif " = " in block:
                self.settings.append(block)
            else:
                self.crowd.relay.asset_headers.update([block.split(": ")])
        return bool(blocks)


def count_lines(report: str) -> int:
    return sum(max(1, math.ceil(len(line) / WIDTH)) for line in report.splitlines())


def test_advice(name: str, stage: Stage, application: Application) -> None:
    application.start(stage)
    crowd = Crowd(stage, application, record_visit(stage, application, start_relay(stage)), None)
    crowd.send_wave(VISITORS)
    direct = crowd.collect_visits()
    check_direct_visitors(direct)
    reader = Reader(stage, crowd)
    hits = []
    longest = 0
    for _ in range(MAX_ROUNDS):
        hints = reader.restart_up()
        crowd.visitors.clear()
        crowd.send_wave(VISITORS)
        visits = crowd.collect_visits()
        leaks, wrong_views = compare_visits(direct, visits)
        claim("users and guests see what they see without a cache", not leaks + wrong_views, leaks + wrong_views)
        hits.append(sum(visit.is_hit for visit in visits.values()))
        claim(f"{hits[-1]} of {len(visits)} requests are hits, and no fewer than before", hits == sorted(hits), hits)
        # The hints of `up` come last, or a preset would hide what the reports advise without one.
        reports = [reader.run_command("traffic", "misses"), reader.run_command("outage"), hints]
        for report in reports:
            print(report, flush=True)
            claim(f"the report has at most {MAX_LINES} lines", count_lines(report) <= MAX_LINES)
            longest = max(longest, count_lines(report))
        if not any(reader.paste_lines(report) for report in reports):
            claim(f"{name}: hits {hits}, longest report {longest} lines", hits[-1] > hits[0] or name not in MUST_GAIN)
            return
    raise SystemExit(f"FAIL {name} still gets advice after {MAX_ROUNDS} rounds")
