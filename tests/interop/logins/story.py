"""The one story that is played with every application, directly and through each cache."""

import concurrent.futures
import dataclasses
import time

from client import USERS, Client, make_secret
from freshness import may_be_placeholder

SLOW_SECONDS = 1.5
OUTAGE = "outage"


@dataclasses.dataclass
class Asset:
    target: str
    is_guest_hit: bool
    is_user_hit: bool
    is_required: bool  # it must be a hit for users


class Story:
    def __init__(self, application, relay, site):
        self.application = application
        self.relay = relay
        self.users = [Client(name, site) for name in USERS]
        # Many applications give every browser a cookie, so only the crawler is sure to have no credentials.
        self.crawler = Client("crawler", site, keeps_cookies=False)
        self.guests = [self.crawler, Client("stranger", site)]
        self.clients = self.users + self.guests
        self.assets = []

    def play(self):
        """Users read first to provoke a leak, and guests read first to provoke a wrong view."""
        alice, bruno = self.users
        self.begin_phase("arrival")
        for client in self.guests + self.users:
            self.load_assets(client)
        self.read_pages(self.guests, self.application.public_pages)

        self.begin_phase("login")
        for client in self.users:
            self.log_in(client)
        self.read_pages(self.users + self.guests + self.users)

        self.begin_phase("assets")
        self.assets = [self.measure_asset(target) for target in self.load_assets(self.crawler)]

        self.begin_phase("first change")
        self.application.change(alice, make_secret(alice.name, 2))
        self.read_pages(self.users + self.guests)

        for number, (before, during) in enumerate([(self.users, self.guests), (self.guests, self.clients)], 1):
            self.begin_phase(f"before slow phase {number}")
            self.read_pages(before)
            self.begin_phase(f"slow phase {number}")
            self.read_slowly(during)

        self.begin_phase("second change")
        self.application.change(bruno, make_secret(bruno.name, 2))
        self.read_pages(self.users)

        self.begin_phase("logout")
        for client in self.users:
            self.application.log_out(client)
            client.user = None
        self.read_pages(self.users + self.guests)

        # The outage is last, so that no step depends on when a circuit breaker closes.
        self.begin_phase("second login")
        self.log_in(alice)
        self.read_pages([alice])
        self.begin_phase(OUTAGE)
        self.relay.refuse_connections()
        self.read_together(self.guests + [bruno])
        self.read_together([alice])

    def begin_phase(self, phase):
        for client in self.clients:
            client.phase = phase

    def log_in(self, client):
        self.application.log_in(client)
        client.user = client.name

    def load_assets(self, client):
        targets = client.list_assets(self.application.public_pages[0])
        for target in targets:
            client.send(target, is_asset=True)
        return targets

    def measure_asset(self, target):
        self.crawler.send(target, is_asset=True)
        for user in self.users:  # the first lets a cache compare what a user gets, and the next waits for that
            user.send(target, is_asset=True)
        began = time.monotonic()
        guest = self.crawler.send(target, is_asset=True)
        users = [client.send(target, is_asset=True) for client in self.users]
        has_expired = time.monotonic() - began >= guest.page.ttl
        # Only the guest's copy can forbid its reuse. What a miss returns to a user is no excuse.
        vary = ",".join(guest.page.headers.get_all("vary", [])).lower()
        is_forbidden = any(name in vary for name in ["cookie", "authorization", "x-api-key"])
        # Meridian compares only the responses to cookies, not those to a login in a header.
        is_unproved = may_be_placeholder(guest.page.headers) and bool(self.users[0].headers)
        is_required = guest.is_hit and not (has_expired or is_forbidden or is_unproved)
        return Asset(guest.target, guest.is_hit, all(visit.is_hit for visit in users), is_required)

    def read_pages(self, clients, targets=None):
        for client in clients:
            for target in targets or self.application.list_pages():
                self.application.read(client, target)

    def read_together(self, clients):
        """Requests for one URL overlap, so a cache may also collapse them."""
        requests = [(client, target) for client in clients for target in self.application.list_pages()]
        with concurrent.futures.ThreadPoolExecutor(len(requests)) as pool:
            list(pool.map(lambda request: self.application.read(*request), requests))

    def read_slowly(self, clients):
        self.relay.delay = SLOW_SECONDS
        self.read_together(clients)
        self.relay.delay = 0

    def collect_visits(self):
        return {step: visit for client in self.clients for step, visit in client.visits.items()}
