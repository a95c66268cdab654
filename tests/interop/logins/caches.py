"""Meridian, nginx and Varnish with their default policies, each in front of a relay."""

import json
import urllib.parse

from relay import Relay
from servers import prepare_nginx, prepare_varnish
from stage import Stage
from support import free_port, is_listening

PEERS = {"nginx": prepare_nginx, "Varnish": prepare_varnish}
CACHES = ["Meridian", *PEERS]


def start_relay(stage: Stage) -> Relay:
    relay = Relay(stage.port)
    stage.callback(relay.refuse_connections)
    return relay


def start_cache(stage: Stage, cache: str, relay: Relay) -> int:
    """Returns its port."""
    origin = f"127.0.0.1:{relay.server_port}"
    if cache == "Meridian":
        stage.start(stage.meridian, "up", f"http://{origin}", "--port", "0")
        file = stage.folder / ".meridian/cluster.json"
        stage.wait_until("the CDN runs", file.exists, pause=0.1)
        return urllib.parse.urlsplit(json.loads(file.read_text())["site"]).port
    port = free_port()
    command = PEERS[cache](stage.folder, f"127.0.0.1:{port}", "", origin)
    # Varnish must have room for all assets.
    stage.start(*("malloc,256m" if str(word).startswith("malloc,") else word for word in command))
    stage.wait_until(f"{cache} listens", lambda: is_listening(("127.0.0.1", port)), pause=0.1)
    return port
