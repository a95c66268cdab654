"""What the benchmark prints: the machine, a table of medians with their ranges, and further figures below it."""

import os
import pathlib
import platform
import re
import statistics
import subprocess

import servers
from clients import CONNECTIONS
from peers import PEERS
from rows import ROWS
from servers import CLIENT_CORE, REPOSITORY, SERVER_CORE


def spread(values):
    """The median, and the range if there is one."""
    median = statistics.median(values)
    digits = 0 if abs(median) >= 100 else 1 if abs(median) >= 3 else 2
    within = f" ({min(values):.{digits}f}-{max(values):.{digits}f})" if min(values) < max(values) else ""
    return f"{median:.{digits}f}{within}"


def compare_with_best(found, row):
    """Meridian's figure as a share of the best peer's. It pairs the rounds, because the machine's speed varies."""
    figures = {}
    for one in (one for one in found if one["row"] == row):
        figures.setdefault(one["server"], []).append(one["figure"])
    peers = [name for name in figures if name in PEERS and min(figures[name]) > 0]
    if not peers:
        return "-"
    best = min(peers, key=lambda name: statistics.median(figures[name]))
    return f"{spread([own / other for own, other in zip(figures['Meridian'], figures[best])])} of {best}"


def table(found):
    names = list(dict.fromkeys(one["server"] for one in found))
    lines, below = [["", "ratio", *names]], []
    for row in (row for row in ROWS if any(one["row"] == row for one in found)):
        lines.append([ROWS[row].title, compare_with_best(found, row)])
        for name in names:
            rounds = [one for one in found if (one["row"], one["server"]) == (row, name)]
            lines[-1].append(spread([one["figure"] for one in rounds]) if rounds else "-")
            more = rounds[0].get("more") if rounds else None
            if more:
                figures = (f"{spread([one['more'][words] for one in rounds])} {words}" for words in more)
                below.append(f"{row}, {name}: {', '.join(figures)}")
    widths = [max(map(len, column)) for column in zip(*lines)]
    for line in lines:
        print("  ".join(cell.ljust(width) for cell, width in zip(line, widths)).rstrip())
    print(*["", *below], sep="\n")


def machine(options, has_own_network):
    def said(*command):
        ran = subprocess.run(command, capture_output=True, text=True, cwd=REPOSITORY)
        return (ran.stdout + ran.stderr).strip()

    model = re.search(r"model name\s*: (.*)", pathlib.Path("/proc/cpuinfo").read_text())
    changed = ", changed since" if said("git", "status", "--porcelain") else ""
    versions = []
    programs = {"wrk": (servers.find("wrk"), "-v"),
                **{name: (peer.locate(), peer.version) for name, peer in PEERS.items()}}
    for name, (path, flag) in programs.items():
        version = re.search(r"\d+\.[\d.]+", said(path, flag)) if path else None
        versions.append(f"{name} {version[0]}" if version else f"no {name}: its rows are left out")
    print(f"machine  {model[1] if model else platform.machine()}, {os.cpu_count()} cores, "
          f"{platform.system()} {platform.release()}")
    print(f"commit   {said('git', 'rev-parse', '--short', 'HEAD')}{changed}, "
          f"{options.binaries.name}; {', '.join(versions)}")
    print(f"load     {CONNECTIONS} keep-alive connections; {options.rounds} rounds of "
          f"{options.seconds} s, interleaved; server on core {SERVER_CORE}, client and origin on "
          f"core {CLIENT_CORE}; {options.objects} objects, {options.connections} at once")
    print("network  " + ("of its own\n" if has_own_network else "shared (not root, or no `ip`): "
                         "packet filters make all requests dearer\n"))
