"""Collects the results of all applications, prints the tables, and decides whether Meridian passes."""

import dataclasses

from caches import MERIDIAN, PEERS, SEEDED
from checks import compare_visits
from measure import Counts, Measure
from story import OUTAGE, Story

MIN_SHARE_OF_OPTIMUM = 0.8
MAX_COST_AFTER_EXPIRY = 1.1
MIN_SEEDED_PAGES = 40
STORY_ROW = "{:<18} {:<15} {:>23} {:>31}"
ROW = "{:<18} {:<15} {:>14} {:>17} {:>20} {:>16} {:>14}"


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


def print_rows(name: str, counts: dict[str | None, Counts], optimum: int) -> None:
    direct = counts[None]
    print(ROW.format(name, "requests", "", direct.at_once, direct.after_expiry, direct.outage_requests, direct.herd))
    print(ROW.format("", "optimum", "", format_share(optimum / direct.at_once), "", "", "").rstrip())
    for cache, row in counts.items():
        if cache:
            wrong = f"{row.leaks + row.wrong_views} ({row.leaks})"
            shares = [1 - row.at_once / direct.at_once, 1 - row.after_expiry / direct.after_expiry]
            print(ROW.format("", cache, wrong, *map(format_share, shares), row.outage_pages, row.herd), flush=True)


class Report:
    def __init__(self, measures: dict[str, Measure]) -> None:
        self.measures = measures
        self.story_rows: list[list[str]] = []
        self.failures: list[str] = []

    def add_errors(self, name: str, cache: str, kind: str, lines: list[str]) -> None:
        """Those of the other caches are only counted."""
        if cache in (MERIDIAN, SEEDED) and lines:
            print(*(f"  {name}: {kind}: {line}" for line in lines), sep="\n", flush=True)
            self.failures.append(f"{cache} in front of {name}: {kind}")

    def add_visits(self, name: str, visits: dict[str | None, dict]) -> None:
        for cache in filter(None, visits):
            leaks, wrong_views = compare_visits(visits[None], visits[cache])
            counts = self.measures[name].counts[cache]
            counts.leaks += len(leaks)
            counts.wrong_views += len(wrong_views)
            self.add_errors(name, cache, "leak", leaks)
            self.add_errors(name, cache, "wrong view", wrong_views)

    def add_story(self, name: str, cache: str, story: Story) -> None:
        self.story_rows.append([name, cache, format_hits(story.collect_visits()), format_assets(story.assets)])
        misses = [asset.target for asset in story.assets if asset.is_required and not asset.is_user_hit]
        self.add_errors(name, cache, "a hit only for guests", misses)

    def sum_counts(self) -> dict[str | None, Counts]:
        rows = {}
        for measure in self.measures.values():
            for cache, counts in measure.counts.items():
                rows.setdefault(cache, []).append(dataclasses.astuple(counts))
        return {cache: Counts(*map(sum, zip(*values, strict=True))) for cache, values in rows.items()}

    def sum_optimum(self) -> int:
        return sum(measure.optimum for measure in self.measures.values())

    def print_tables(self) -> None:
        if self.story_rows:
            head = ["application", "cache", "hits of guests / users", "asset hits of guests / users"]
            print("\nHits in the story, where a guest without cookies comes first:")
            print(*(STORY_ROW.format(*row) for row in [head, *self.story_rows]), sep="\n")
        print("\nWrong answers, requests spared, public pages served in an outage, and origin requests under a herd:")
        print(ROW.format("application", "", "wrong (leaks)", "spared at once", "spared after expiry", "pages in outage",
                         "herd requests"))
        for name, measure in self.measures.items():
            print_rows(name, measure.counts, measure.optimum)
        print_rows("total", self.sum_counts(), self.sum_optimum())

    def check_each_origin(self) -> None:
        for name, measure in self.measures.items():
            direct, cached = measure.counts[None], measure.counts[MERIDIAN]
            if measure.optimum and cached.at_once >= direct.at_once:
                self.failures.append(f"Meridian spares {name} nothing")
            if cached.after_expiry > MAX_COST_AFTER_EXPIRY * direct.after_expiry:
                self.failures.append(f"after each expiry, {name} gets {cached.after_expiry} requests through Meridian, "
                                     f"and {direct.after_expiry} directly")

    def check_total(self) -> None:
        total = self.sum_counts()
        share = (total[None].at_once - total[MERIDIAN].at_once) / self.sum_optimum()
        print(f"Meridian reaches {format_share(share)} of the safe optimum.", flush=True)
        if share < MIN_SHARE_OF_OPTIMUM:
            self.failures.append(f"Meridian reaches less than {format_share(MIN_SHARE_OF_OPTIMUM)} of the safe optimum")
        self.failures += [f"Meridian spares no more than {peer}" for peer in PEERS
                          if total[MERIDIAN].at_once >= total[peer].at_once]
        rendered = sum(measure.rendered_pages for measure in self.measures.values())
        print(f"After a seed and a restart, Chromium shows {rendered} of {total[None].outage_requests} pages "
              "with their styles.", flush=True)
        if min(rendered, total[SEEDED].outage_pages) < MIN_SEEDED_PAGES:
            self.failures.append(f"fewer than {MIN_SEEDED_PAGES} pages survive an outage after a seed")
