"""The rows of the benchmark, in the order of their measurement."""

import typing
from functools import partial

import clients
import measures
import mix
import workloads
from decisions import DECISIONS
from measures import OBJECT
from peers import PEERS

BARE = "bare hyper"
NGINX = ("nginx", "Debian's nginx")
CACHES = tuple(name for name in PEERS if name != "Caddy")
EVERY = (BARE, *CACHES)
WITH_HTTP2 = (BARE, *NGINX, "Varnish", "HAProxy")  # Traffic Server speaks it over TLS only, Squid not at all
WITH_TLS = (*NGINX, "HAProxy")
MISS = measures.forwarded(OBJECT, "new")
UNCACHEABLE = measures.forwarded(f"{OBJECT}/private", "new")
POST = measures.forwarded(f"{OBJECT}/private", "post")
SIZES = {"1KiB": 1 << 10, "16KiB": 16 << 10, "128KiB": 128 << 10, "1MiB": 1 << 20}


class Row(typing.NamedTuple):
    title: str
    measure: typing.Callable
    others: tuple = ()  # the servers next to Meridian
    setup: str = "plain"  # rows with the same one share their servers
    prepare: typing.Callable = lambda _server, _options: None
    once: bool = False  # a second round would find the memory that is there
    smoke: bool = True
    smoke_peers: bool = True  # False if an earlier row has shown that the same works with them


def warm(size=1024, **named):
    """Checks that the object is whole and stored, and asks for it for a second."""
    def prepare(server, options):
        for each in filter(None, (server.twin, server)):
            each.check(f"/{size}", size, **named)
            if not options.smoke:
                clients.wrk(each, 1, f"/{size}", "same", **named)
    return prepare


def warm_decision(decision):
    def prepare(server, options):
        server.check(decision.path_for(server), 1024, status=decision.status)
        if not options.smoke:
            clients.wrk(server, 1, decision.path_for(server), "same")
    return prepare


def list_capable(decision):
    """The peers that can take a decision."""
    is_capable = {"nginx": not decision.nginx_module, "Debian's nginx": True, "Varnish": decision.varnish,
                  "Caddy": decision.caddy}
    return tuple(name for name in is_capable if is_capable[name])


def stored(server, _options):
    server.check(OBJECT, 1024)


def many(server, options):
    if not server.has_many and server.name != BARE:
        measures.store_many(server, options)


def over_tls(title, measure, size=1024, others=WITH_TLS, smoke=False):
    return Row(title, measure, others, "tls", warm(size, over_tls=True), smoke=smoke)


def generator(title, other, ask, **protocol):
    return over_tls(f"meridian load, {title}, us", measures.generator(other, ask, **protocol), others=())


def wrk(**named):
    return lambda server, seconds, path: clients.wrk(server, seconds, path, "same", **named)


ROWS = {
    **{name: Row(f"{workload.title}, us", partial(workloads.measure, workload), NGINX, workload.setup,
                 partial(workloads.check_response, workload))
       for name, workload in workloads.WORKLOADS.items()},
    "start": Row("cold start to the first answer, ms", measures.start, EVERY, once=True),
    "idle": Row("an idle connection, bytes", measures.idle("http1"), EVERY, once=True),
    **{label: Row(f"hit, {label}, us", measures.hits(f"/{size}"), EVERY, prepare=warm(size),
                  smoke_peers=label == "1KiB")
       for label, size in SIZES.items()},
    "open-loop": Row("hits at 70 % load, open loop: p99.9, ms", measures.open_loop, EVERY, prepare=stored,
                     smoke_peers=False),
    "stored": Row("a stored 1 KiB response beyond it, bytes", measures.store_many, CACHES, "many", once=True),
    "any": Row("hits on many objects of 1 KiB, us", measures.hits_on_many, EVERY, "many", many),
    "new": Row("miss, 1 KiB, us", measures.cost(MISS), CACHES),
    "uncacheable": Row("uncacheable GET, 1 KiB, us", measures.cost(UNCACHEABLE), (*CACHES, "Caddy")),
    "post": Row("POST of 1 KiB, us", measures.cost(POST), (*NGINX, "HAProxy", "Caddy"), smoke_peers=False),
    "idle-http2": Row("an idle connection, HTTP/2, bytes", measures.idle("http2"), WITH_HTTP2, "http2", once=True),
    "http2": Row("hit, 1KiB, HTTP/2, us", measures.hits_over_http2, WITH_HTTP2, "http2"),
    # The others ask the origin once for each client, and with so many they come to no end.
    "herd": Row("cold object, many at once: last answer, ms", measures.herd, (*NGINX, "Varnish"), "crowd"),
    "threads": Row("hit, 1KiB, two threads, us", measures.two_threads, (), "threads", warm()),
    "site": Row("hit, 1KiB, in the front door, us", measures.hits(), NGINX, "site", warm()),
    "idle-tls": Row("an idle connection over TLS, bytes", measures.idle("tls"), WITH_TLS, "tls", once=True),
    # With servers of its own, which have no memory left from the row before.
    "idle-tls-http2": Row("an idle connection, HTTP/2, TLS, bytes", measures.idle("tls-http2"), WITH_TLS, "tls-http2", once=True),
    "tls-1KiB": over_tls("hit, 1KiB, over TLS, us", measures.hits(over_tls=True)),
    "tls-1MiB": over_tls("hit, 1MiB, over TLS, us", measures.hits(f"/{1 << 20}", over_tls=True), 1 << 20),
    "tls-http2": over_tls("hit, 1KiB, HTTP/2 over TLS, us", measures.hits_over_http2_and_tls, smoke=True),
    "tls-full": over_tls("full handshake with a hit, us", measures.handshakes("full")),
    "tls-resumed": over_tls("resumed handshake with a hit, us", measures.handshakes("resumed")),
    "load": generator("HTTP/1.1", "wrk", wrk()),
    "load-tls-http2": generator("HTTP/2 over TLS", "h2load", clients.h2load_over_tls, over_tls=True, http2=True),
    "mix": Row("a real trace, with TLS, HTTP/2, gzip, log and disk, us", mix.replay_trace, WITH_TLS, "tls-mix",
               mix.check_compression, smoke=False),
    **{label: Row(decision.title, measures.decided(decision), list_capable(decision), label, warm_decision(decision))
       for label, decision in DECISIONS.items()},
    # The others have no disk, or one that they fill in advance.
    "disk-small": Row("hit from disk, 1 to 16 KiB, us", measures.small_files, NGINX, "disk",
                      measures.store_small_files),
    "disk-1MiB": Row("hit from disk, 1 MiB, us", measures.large_files, NGINX, "disk", measures.store_large_files),
    # nginx takes a minute for the first, and does not count its hits for the second.
    "disk-start": Row("start until all on disk is known, ms", measures.know, ("nginx",), "disk", once=True, smoke=False),
    "disk-killed": Row("hit ratio lost by a kill -9, points", measures.survive, (), "disk", once=True),
}
