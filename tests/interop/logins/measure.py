"""Sends the same visitors through each cache and through none: at once, after each expiry, as a herd, in an outage."""

import collections
import concurrent.futures
import dataclasses
import time
import urllib.request

from application import Application
from caches import SEEDED, WITH_TUNE, start_cache, start_relay
from checks import ONLY_DIRECT, check_direct_visitors
from client import USERS, Client, Visit
from freshness import allows_caching
from recording import Recording, record_visit
from seeded_edge import SeededEdge, render_pages
from stage import Stage
from story import OUTAGE
from tune_command import write_rules
from visitor import Visitor

VISITORS = 20
# Meridian and Varnish guess TTLs of up to two minutes.
EXPIRY_SECONDS = 125
HERD_VISITORS = 10
HERD_URLS = 6
# Makes the requests of a herd overlap, also at a quick origin.
HERD_DELAY = 0.1
# A cache starts a background fetch during the request that causes it, or right after it.
QUIET_SECONDS = 0.5
GUEST_HEADERS = {"Accept", "Accept-encoding", "Accept-language", "User-agent"}


@dataclasses.dataclass
class Counts:
    """One row of the table. The last three are requests that reached the origin."""

    leaks: int = 0
    wrong_views: int = 0
    outage_requests: int = 0
    outage_pages: int = 0
    at_once: int = 0
    after_expiry: int = 0
    herd: int = 0


class Crowd:
    """The visitors of one cache, or of none. Every second one logs in."""

    def __init__(self, stage: Stage, application: Application, recording: Recording, cache: str | None,
                 program: str | None = None, rules: str = "") -> None:
        self.stage, self.application, self.recording = stage, application, recording
        self.relay = start_relay(stage)
        self.seeded = SeededEdge(stage, program, self.relay, application.host) if cache == SEEDED else None
        if self.seeded:
            port = self.seeded.port
        else:
            port = start_cache(stage, cache, program, self.relay, rules) if cache else self.relay.server_port
        self.site = f"http://{application.host}:{port}"
        self.visitors: list[Visitor] = []
        self.idle_since = time.monotonic()

    def wait_for_origin(self, idle_seconds: float) -> None:
        self.stage.wait_until("the origin is idle", lambda: self.relay.is_idle(idle_seconds))

    def wait_for_expiry(self) -> None:
        time.sleep(max(0, self.idle_since + EXPIRY_SECONDS - time.monotonic()))

    def take_origin_count(self) -> int:
        """Returns the number of requests that reached the origin since the last call."""
        self.wait_for_origin(QUIET_SECONDS)
        count = len(self.relay.requests)
        self.relay.requests.clear()
        return count

    def add_visitor(self, phase: str = "visitor") -> Visitor:
        number = len(self.visitors)
        name = USERS[number // 2 % len(USERS)] if number % 2 else "guest"
        visitor = Visitor(name, self.site, self.application, self.recording)
        visitor.phase = f"{phase} {number + 1}"
        self.visitors.append(visitor)
        return visitor

    def send_wave(self, size: int) -> None:
        for _ in range(size):
            visitor = self.add_visitor()
            visitor.browse(visitor.name in USERS)
            self.wait_for_origin(0)
        self.idle_since = time.monotonic()

    def gather_herd(self) -> None:
        for _ in range(HERD_VISITORS):
            visitor = self.add_visitor("herd")
            if visitor.name in USERS:
                visitor.log_in()

    def send_herd(self) -> None:
        """All request the first page at the same moment, and then each of its first assets."""
        self.relay.delay = HERD_DELAY
        with concurrent.futures.ThreadPoolExecutor(HERD_VISITORS) as pool:
            for request in self.recording.guest_requests[:HERD_URLS]:
                list(pool.map(Visitor.replay_request, self.visitors, [request] * HERD_VISITORS))

    def visit_in_outage(self) -> list[Visit]:
        """A new guest and the last user request all pages. Returns their visits of the public ones."""
        self.relay.refuse_connections()
        if self.seeded:
            self.seeded.restart_edge()
        user = self.visitors[-1]
        visits = []
        for visitor in [self.add_visitor(), user]:
            visitor.phase = OUTAGE
            visits += map(visitor.send, self.application.public_pages + self.application.more_pages)
            for target in self.application.private_pages:
                visitor.send(target)
        return visits

    def collect_visits(self) -> dict[str, Visit]:
        return {step: visit for visitor in self.visitors for step, visit in visitor.visits.items()}


def count_safe_repeats(visitors: list[Visitor]) -> int:
    """The repeats of a response that allows caching, and that a guest without cookies gets byte for byte.

    `Vary` is ignored, so a cache that obeys it cannot always reach this number.
    """
    guest = Client("guest", visitors[0].site, keeps_cookies=False)
    public_pages = {}
    counts = collections.Counter()
    for request, page in (exchange for visitor in visitors for exchange in visitor.exchanges):
        if request.get_method() != "GET" or not allows_caching(page):
            continue
        url = request.full_url
        if url not in public_pages:
            headers = {name: value for name, value in request.headers.items() if name in GUEST_HEADERS}
            public_pages[url] = guest.fetch_page(urllib.request.Request(url, headers=headers))
        public = public_pages[url]
        if allows_caching(public) and (public.status, public.text) == (page.status, page.text):
            counts[url] += 1
    return counts.total() - len(counts)


class Measure:
    """One start of the application serves all caches, because the URLs of assets can differ between two starts.

    The dictionaries are by cache. `None` stands for no cache, and comes first.
    """

    def __init__(self, stage: Stage, application: Application, caches: dict[str, str | None]) -> None:
        self.stage, self.application, self.caches = stage, application, {None: None} | caches
        application.start(stage)
        self.recording = record_visit(stage, application, start_relay(stage))
        self.rules: dict[str | None, str] = {
            cache: write_rules(stage, program, application, self.recording, logs_in=True)
            for cache, program in caches.items() if program and cache.endswith(WITH_TUNE)}
        self.crowds = self.start_crowds(stage)
        self.counts = {cache: Counts() for cache in self.caches}
        self.visits = {cache: {} for cache in self.caches}
        self.optimum = 0
        self.rendered_pages = 0

    def start_crowds(self, stage: Stage) -> dict[str | None, Crowd]:
        return {cache: Crowd(stage, self.application, self.recording, cache, program, self.rules.get(cache, ""))
                for cache, program in self.caches.items()}

    def send_at_once(self) -> None:
        for crowd in self.crowds.values():
            crowd.send_wave(VISITORS)
        for cache, crowd in self.crowds.items():
            self.counts[cache].at_once = crowd.take_origin_count()
        # Like a nightly job: the site has had visitors, and more of them log in afterwards.
        self.crowds[SEEDED].seeded.seed_pages()
        self.crowds[SEEDED].take_origin_count()
        direct = self.crowds[None]
        check_direct_visitors(direct.collect_visits())
        self.optimum = count_safe_repeats(direct.visitors)
        direct.take_origin_count()

    def send_herd(self) -> None:
        """The herd has its own caches, which are cold."""
        with Stage(self.stage.meridian, self.stage.packages) as stage:
            stage.port = self.stage.port
            crowds = self.start_crowds(stage)
            for crowd in crowds.values():
                crowd.gather_herd()
            for crowd in crowds.values():
                crowd.take_origin_count()  # of the logins
                crowd.send_herd()
            for cache, crowd in crowds.items():
                self.counts[cache].herd = crowd.take_origin_count()
                self.visits[cache] |= crowd.collect_visits()

    def send_after_expiry(self) -> None:
        for crowd in self.crowds.values():
            crowd.wait_for_expiry()
            crowd.send_wave(1)
        for cache, crowd in self.crowds.items():
            self.counts[cache].after_expiry += crowd.take_origin_count()
        check_direct_visitors(self.crowds[None].collect_visits())

    def send_in_outage(self) -> None:
        targets = self.application.public_pages + self.application.more_pages
        stranger = Client("guest", self.crowds[None].site, keeps_cookies=False)
        stranger.phase = ONLY_DIRECT
        for target in self.application.private_pages:
            stranger.send(target)
        self.visits[None] |= stranger.visits
        wanted = render_pages(self.stage, self.crowds[None].site, targets)
        for cache, crowd in self.crowds.items():
            crowd.wait_for_expiry()
            visits = crowd.visit_in_outage()
            self.counts[cache].outage_requests = len(visits)
            self.counts[cache].outage_pages = sum(visit.view.status == 200 for visit in visits)
            self.visits[cache] |= crowd.collect_visits()
        seeded = self.crowds[SEEDED]
        for want, got in zip(wanted, render_pages(self.stage, seeded.site, targets), strict=True):
            self.rendered_pages += got == want
            if got != want:
                print(f"  after a seed, Chromium shows {got}, not {want}\n{seeded.seeded.summary}", flush=True)
