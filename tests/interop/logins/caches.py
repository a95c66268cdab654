"""Meridian, nginx and Varnish with their default policies, each in front of a relay."""

import json
import urllib.parse

from relay import Relay
from servers import prepare_meridian, prepare_nginx, prepare_varnish
from stage import Stage
from support import free_port, is_listening

PEERS = {"nginx": prepare_nginx, "Varnish": prepare_varnish}
MERIDIAN = "Meridian"
# Ends the name of a cache that has the rules of `tune`.
WITH_TUNE = " + tune"
SEEDED = MERIDIAN + " + seed"


def list_caches(meridian: str, baseline: str | None) -> dict[str, str | None]:
    """Returns their names, each with its program if that is a version of Meridian."""
    programs = {MERIDIAN: meridian} | ({"baseline": baseline} if baseline else {})
    tuned = {name + WITH_TUNE: program for name, program in programs.items()}
    return programs | tuned | {SEEDED: meridian} | dict.fromkeys(PEERS)


def start_relay(stage: Stage) -> Relay:
    relay = Relay(stage.port)
    stage.callback(relay.refuse_connections)
    return relay


def start_cluster(stage: Stage, program: str, relay: Relay, rules: str) -> int:
    """Returns the port of its site."""
    origin, site_file = f"http://127.0.0.1:{relay.server_port}", stage.folder / "site.toml"
    site_file.write_text(f'origin = "{origin}"\n{rules}')
    stage.start(program, "up", site_file if rules else origin, "--fresh", "--port", "0")
    file = stage.folder / ".meridian/cluster.json"
    stage.wait_until("the CDN runs", file.exists, pause=0.1)
    return urllib.parse.urlsplit(json.loads(file.read_text())["site"]).port


def start_cache(stage: Stage, cache: str, program: str | None, relay: Relay, rules: str = "") -> int:
    """Returns its port. Meridian is a single edge, because an idle cluster for each application would fill a core."""
    port = free_port()
    origin, listen = f"127.0.0.1:{relay.server_port}", f"127.0.0.1:{port}"
    if program:
        folder = stage.folder / cache
        folder.mkdir()
        # `up` sets this for an origin on loopback, and the other caches forward `Host` too.
        command = prepare_meridian(program, folder, listen, f"preserve_host = true\n{rules}", origin)
    else:
        command = PEERS[cache](stage.folder, listen, "", origin)
    # Varnish must have room for all assets.
    stage.start(*("malloc,256m" if str(word).startswith("malloc,") else word for word in command))
    stage.wait_until(f"{cache} listens", lambda: is_listening(("127.0.0.1", port)), pause=0.1)
    return port
