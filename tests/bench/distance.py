#!/usr/bin/env python3
"""Measures how long an occasional purge takes to be effective in three regions with real round trips.

    tests/bench/distance.py PROGRAM [--rounds 15]

Each region of `meridian up --rtt real` purges at its own replica. The times are those of the API call.
"""

import argparse
import json
import random
import statistics
import subprocess
import tempfile
import time
import urllib.request
from pathlib import Path
from typing import Any

from servers import wait_until

REGIONS = ["iad", "fra", "nrt"]
OPENER = urllib.request.build_opener(urllib.request.ProxyHandler({}))
# Edges need some heartbeats to find the best replica.
SETTLING_SECONDS = 15


def call_api(url: str, token: str, body: dict[str, str] | None = None) -> Any:
    data = json.dumps(body).encode() if body else None
    headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
    with OPENER.open(urllib.request.Request(url, data, headers)) as response:
        return json.load(response)


def time_purge(url: str, token: str) -> float:
    time.sleep(random.uniform(0.5, 1.5))
    start = time.monotonic()
    receipt = call_api(f"{url}/v1/purges?ack=effective", token, {"tag": "distance"})
    assert receipt["edges"]["acked"] == len(REGIONS), receipt
    return (time.monotonic() - start) * 1000


def measure(program: Path, consistency: str, rounds: int) -> None:
    with tempfile.TemporaryDirectory() as home:
        folder = Path(home, ".meridian")
        options = ["--rtt", "real", "--regions", ",".join(REGIONS), "--replicas", "3", "--consistency", consistency]
        with subprocess.Popen([program, "up", "--dir", folder, *options], cwd=home, stdout=subprocess.DEVNULL,
                              stderr=subprocess.DEVNULL) as cluster:
            try:
                wait_until("the cluster", (folder / "cluster.json").exists)
                time.sleep(SETTLING_SECONDS)
                token = (folder / "token").read_text().strip()
                replicas = json.loads((folder / "cluster.json").read_text())["controls"]
                leader = call_api(f"{replicas[0]['url']}/v1/status", token)["leader"]
                for replica in replicas:
                    times = [time_purge(replica["url"], token) for _ in range(rounds)]
                    role = " (leader)" if replica["name"] == leader else ""
                    print(f"{consistency} from {replica['region']}{role}: median {statistics.median(times):.0f} ms, "
                          f"{min(times):.0f} to {max(times):.0f}")
            finally:
                cluster.terminate()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", type=Path)
    parser.add_argument("--rounds", type=int, default=15)
    arguments = parser.parse_args()
    for consistency in ["ap", "cp"]:
        measure(arguments.program.resolve(), consistency, arguments.rounds)


main()
