"""Counts the requests of 20 visitors that each cache spares the origin, and those that it could safely spare."""

import collections
import dataclasses
import math
import time
import urllib.request

from application import Application
from caches import CACHES, start_cache, start_relay
from client import USERS, Client, Visit
from freshness import allows_caching
from recording import Recording, record_visit
from stage import Stage
from visitor import Visitor

VISITORS = 20
EXPIRING_WAVES = 4
# A cache starts a background fetch during the request that causes it, or right after it.
QUIET_SECONDS = 0.5
GUEST_HEADERS = {"Accept", "Accept-encoding", "Accept-language", "User-agent"}


class Crowd:
    """The visitors of one cache, or of none. They come one after the other, and every second one logs in."""

    def __init__(self, stage: Stage, application: Application, recording: Recording, cache: str | None) -> None:
        self.stage, self.application, self.recording = stage, application, recording
        self.relay = start_relay(stage)
        port = start_cache(stage, cache, self.relay) if cache else self.relay.server_port
        self.site = f"http://{application.host}:{port}"
        self.visitors: list[Visitor] = []

    def wait_for_origin(self, idle_seconds: float) -> None:
        self.stage.wait_until("the origin is idle", lambda: self.relay.is_idle(idle_seconds))

    def send_wave(self, size: int) -> float:
        """Returns the seconds that it took."""
        began = time.monotonic()
        for _ in range(size):
            number = len(self.visitors)
            logs_in = number % 2 == 1
            name = USERS[number // 2 % len(USERS)] if logs_in else "guest"
            visitor = Visitor(name, self.site, self.application, self.recording)
            visitor.phase = f"visitor {number + 1}"
            self.visitors.append(visitor)
            visitor.browse(logs_in)
            self.wait_for_origin(0)
        return time.monotonic() - began

    def count_requests(self) -> int:
        return sum(len(visitor.exchanges) for visitor in self.visitors)

    def collect_visits(self) -> dict[str, Visit]:
        return {step: visit for visitor in self.visitors for step, visit in visitor.visits.items()}


@dataclasses.dataclass
class Measure:
    requests: int
    optimum: int
    spared: dict[str, int]  # by cache; negative if it sends more requests than it receives
    direct: dict[str, Visit]
    cached: dict[str, dict[str, Visit]]


def count_safe_repeats(visitors: list[Visitor]) -> int:
    """The repeats of a response that allows caching, and that a guest without cookies gets byte for byte.

    `Vary` is ignored, so a cache that obeys it cannot always reach this number.
    """
    guest = Client("guest", visitors[0].site, keeps_cookies=False)
    public_pages = {}
    counts = collections.Counter()
    for request, page in (exchange for visitor in visitors for exchange in visitor.exchanges):
        if request.get_method() != "GET" or not allows_caching(page.headers):
            continue
        url = request.full_url
        if url not in public_pages:
            headers = {name: value for name, value in request.headers.items() if name in GUEST_HEADERS}
            public_pages[url] = guest.fetch_page(urllib.request.Request(url, headers=headers))
        public = public_pages[url]
        if allows_caching(public.headers) and (public.status, public.text) == (page.status, page.text):
            counts[url] += 1
    return counts.total() - len(counts)


def measure_caches(stage: Stage, application: Application, is_expiring: bool) -> Measure:
    """One start of the application serves all caches, because the URLs of assets can differ between two starts."""
    application.start(stage)
    recording = record_visit(stage, application, start_relay(stage))
    waves = EXPIRING_WAVES if is_expiring else 1
    size = VISITORS // waves
    direct = Crowd(stage, application, recording, None)
    longest_wave = max(direct.send_wave(size) for _ in range(waves))
    optimum = sum(count_safe_repeats(direct.visitors[first:first + size]) for first in range(0, VISITORS, size))

    ttl = math.ceil(1.5 * longest_wave) + 2 if is_expiring else None
    crowds = {cache: Crowd(stage, application, recording, cache) for cache in CACHES}
    for crowd in crowds.values():
        # `up` looks at the origin when it starts, which no visitor causes.
        crowd.wait_for_origin(QUIET_SECONDS)
        crowd.relay.requests.clear()
        crowd.relay.max_ttl = ttl
    for _ in range(waves):
        for cache, crowd in crowds.items():
            if ttl:
                crowd.wait_for_origin(ttl + 1)  # caches round to seconds
            seconds = crowd.send_wave(size)
            if ttl and seconds > ttl:
                print(f"  a wave through {cache} took {seconds:.0f} s, longer than the TTL of {ttl} s", flush=True)
    for crowd in crowds.values():
        crowd.wait_for_origin(QUIET_SECONDS)
    spared = {cache: crowd.count_requests() - len(crowd.relay.requests) for cache, crowd in crowds.items()}
    cached = {cache: crowd.collect_visits() for cache, crowd in crowds.items()}
    return Measure(direct.count_requests(), optimum, spared, direct.collect_visits(), cached)
