"""Collects the results of all applications, prints the tables, and decides whether Meridian passes."""

import dataclasses
import statistics
from collections import Counter

from caches import CACHES, PEERS
from story import OUTAGE, Story

MIN_SHARE_OF_OPTIMUM = 0.8
OPTIMUM = "safe optimum"
STORY_ROW = "{:<18} {:<9} {:>23} {:>31}"
ROW = "{:<18} {:>8} {:>13} {:>9} {:>9} {:>9} {:>14} {:>15}"


@dataclasses.dataclass
class Result:
    """The counts are by cache."""

    name: str
    requests: int
    spared: dict[str, int]  # also for `OPTIMUM`
    leaks: Counter[str] = dataclasses.field(default_factory=Counter)
    wrong_views: Counter[str] = dataclasses.field(default_factory=Counter)


def format_hits(visits):
    """Copies in the outage are left out: they replace errors, not requests to the origin."""
    reads = [visit for step, visit in visits.items() if visit.method == "GET" and not step.startswith(OUTAGE)]
    guests = [visit.is_hit for visit in reads if not visit.user]
    users = [visit.is_hit for visit in reads if visit.user]
    return f"{100 * sum(guests) / len(guests):.0f} / {100 * sum(users) / len(users):2.0f} %"


def format_assets(assets):
    guests = sum(asset.is_guest_hit for asset in assets)
    users = sum(asset.is_user_hit for asset in assets)
    return f"{guests} / {users} of {len(assets):2}"


def format_share(share: float) -> str:
    return f"{100 * share:.1f} %"


class Report:
    def __init__(self) -> None:
        self.results: list[Result] = []
        self.story_rows: list[list[str]] = []
        self.failures: list[str] = []

    def add_errors(self, name: str, cache: str, kind: str, lines: list[str]) -> None:
        """Those of nginx and Varnish are only counted."""
        if cache == "Meridian" and lines:
            print(*(f"  {kind}: {line}" for line in lines), sep="\n", flush=True)
            self.failures.append(f"Meridian in front of {name}: {kind}")

    def add_views(self, result: Result, cache: str, leaks: list[str], wrong_views: list[str]) -> None:
        result.leaks[cache] += len(leaks)
        result.wrong_views[cache] += len(wrong_views)
        self.add_errors(result.name, cache, "leak", leaks)
        self.add_errors(result.name, cache, "wrong view", wrong_views)

    def add_story(self, name: str, cache: str, story: Story) -> None:
        self.story_rows.append([name, cache, format_hits(story.collect_visits()), format_assets(story.assets)])
        misses = [asset.target for asset in story.assets if asset.is_required and not asset.is_user_hit]
        self.add_errors(name, cache, "a hit only for guests", misses)

    def sum_results(self) -> Result:
        total = Result("total", 0, Counter())
        for result in self.results:
            total.requests += result.requests
            total.spared.update(result.spared)
            total.leaks.update(result.leaks)
            total.wrong_views.update(result.wrong_views)
        return total

    def print_tables(self) -> None:
        if self.story_rows:
            head = ["application", "cache", "hits of guests / users", "asset hits of guests / users"]
            print("\nHits in the story, where a guest without cookies comes first:")
            print(*(STORY_ROW.format(*row) for row in [head, *self.story_rows]), sep="\n")
        columns = [OPTIMUM, *CACHES]
        print(f"\nRequests of the visitors that the origin was spared, and all errors of {' / '.join(CACHES)}:")
        print(ROW.format("application", "requests", *columns, "leaks", "wrong views"))
        for result in [*self.results, self.sum_results()]:
            shares = [format_share(result.spared[column] / result.requests) for column in columns]
            errors = [" / ".join(str(count[cache]) for cache in CACHES) for count in [result.leaks, result.wrong_views]]
            print(ROW.format(result.name, result.requests, *shares, *errors))
        # The applications with many assets dominate the total.
        means = [statistics.mean(one.spared[column] / one.requests for one in self.results) for column in columns]
        print(ROW.format("average", "", *map(format_share, means), "", "").rstrip(), flush=True)

    def check_each_origin(self) -> None:
        self.failures += [f"Meridian spares {result.name} nothing" for result in self.results
                          if result.spared[OPTIMUM] > 0 >= result.spared["Meridian"]]

    def check_total(self) -> None:
        spared = self.sum_results().spared
        share = spared["Meridian"] / spared[OPTIMUM]
        print(f"Meridian reaches {format_share(share)} of the safe optimum.", flush=True)
        if share < MIN_SHARE_OF_OPTIMUM:
            self.failures.append(f"Meridian reaches less than {format_share(MIN_SHARE_OF_OPTIMUM)} of the safe optimum")
        self.failures += [f"Meridian spares no more than {peer}" for peer in PEERS
                          if spared["Meridian"] <= spared[peer]]
