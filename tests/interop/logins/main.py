"""Plays the story with each application that is named, or with all, and compares each cache with no cache."""

import json
import pathlib
import sys
import urllib.parse

from applications import Datasette, DokuWiki, Gitea, Jupyter, JupyterAtLocalhost, Radicale
from client import PERSONAL_WORD, USERS, make_secret
from frameworks import Django, Express, FastApi, FastApiWithKey, Flask
from relay import Relay
from servers import prepare_nginx, prepare_varnish
from stage import Stage
from story import OUTAGE, Story
from support import free_port, is_listening

APPLICATIONS = {
    "jupyter": Jupyter(),
    "jupyter-localhost": JupyterAtLocalhost(),
    "express": Express(),
    "fastapi": FastApi(),
    "fastapi-key": FastApiWithKey(),
    "django": Django(),
    "flask": Flask(),
    "datasette": Datasette(),
    "dokuwiki": DokuWiki(),
    "gitea": Gitea(),
    "radicale": Radicale(),
}
PEERS = {"nginx": prepare_nginx, "Varnish": prepare_varnish}
ROW = "{:<18} {:<9} {:>5} {:>12} {:>23} {:>31}"


def start_cache(stage, cache, origin):
    """Returns its port."""
    if cache == "Meridian":
        stage.start(stage.meridian, "up", f"http://{origin}", "--port", "0")
        file = stage.folder / ".meridian/cluster.json"
        stage.wait_until("the CDN runs", file.exists, pause=0.1)
        return urllib.parse.urlsplit(json.loads(file.read_text())["site"]).port
    port = free_port()
    stage.start(*PEERS[cache](stage.folder, f"127.0.0.1:{port}", "", origin))
    stage.wait_until(f"{cache} listens", lambda: is_listening(("127.0.0.1", port)), pause=0.1)
    return port


def play_story(stage, application, cache=None):
    """The story changes the application, so each play starts a new one."""
    with stage:
        application.start(stage)
        relay = Relay(stage.port)
        stage.callback(relay.refuse_connections)
        port = start_cache(stage, cache, f"127.0.0.1:{relay.server_port}") if cache else relay.server_port
        story = Story(application, relay, f"http://{application.host}:{port}")
        story.play()
        return story


def check_direct_play(story):
    """A login that does not work would look the same through every cache, and prove nothing."""
    visits = story.collect_visits()
    problems = [] if story.assets else ["the first page has no assets"]
    readable = {visit.target for visit in visits.values() if 200 <= visit.view.status < 300}
    problems += [f"nobody can read {target}" for target in story.application.list_pages() if target not in readable]
    for client in story.users:
        seen = {word for visit in client.visits.values() if visit.method == "GET" for word in visit.view.words}
        secrets = {make_secret(client.name, version) for version in (1, 2)}
        problems += [f"{client.name} never reads {secret}" for secret in secrets - seen]
    for step, visit in visits.items():
        is_guest_with_secret = not visit.user and any(word not in USERS for word in visit.view.words)
        is_missing_asset = step.startswith("assets") and visit.view.status != 200
        if is_guest_with_secret or is_missing_asset or is_failure(visit.view) != step.startswith(OUTAGE):
            problems.append(f"{step}: {visit.view}")
    if problems:
        raise SystemExit("\n  ".join(["FAIL the story does not work without a cache", *problems]))


def is_failure(view):
    return view.status == 0 or view.status >= 500


def compare_visits(direct, cached):
    """Returns the leaks and the other wrong views, as lines of text."""
    public = {(visit.target, visit.view) for visit in direct.values() if not visit.user}
    leaks = []
    wrong_views = [f"{step}: not reached" for step in direct if step not in cached]
    for step, visit in cached.items():
        if step not in direct:
            wrong_views.append(f"{step}: not requested without a cache")
            continue
        want = direct[step].view
        is_excused = step.startswith(OUTAGE) and (is_failure(visit.view) or (visit.target, visit.view) in public)
        if visit.view == want or is_excused:
            continue
        # An error page may repeat a name from its URL.
        extra = visit.view.words - want.words - set(PERSONAL_WORD.findall(visit.target))
        is_leak = any(word.partition("-")[0] != visit.user for word in extra)
        status = visit.page.headers.get("cache-status")
        (leaks if is_leak else wrong_views).append(f"{step}: got {visit.view}, not {want} ({status})")
    return leaks, wrong_views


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


def main(meridian, packages, *names):
    if unknown := set(names) - set(APPLICATIONS):
        raise SystemExit(f"unknown application: {', '.join(unknown)}")
    rows = [["application", "cache", "leaks", "wrong views", "hits of guests / users", "asset hits of guests / users"]]
    failed = []
    for name in names or APPLICATIONS:
        print(name, flush=True)
        direct = play_story(Stage(meridian, pathlib.Path(packages)), APPLICATIONS[name])
        check_direct_play(direct)
        for cache in ["Meridian", *PEERS]:
            story = play_story(Stage(meridian, pathlib.Path(packages)), APPLICATIONS[name], cache)
            visits = story.collect_visits()
            leaks, wrong_views = compare_visits(direct.collect_visits(), visits)
            rows.append([name, cache, len(leaks), len(wrong_views), format_hits(visits), format_assets(story.assets)])
            if cache != "Meridian":
                continue
            misses = [asset.target for asset in story.assets if asset.is_required and not asset.is_user_hit]
            for kind, lines in [("leak", leaks), ("wrong view", wrong_views), ("a hit only for guests", misses)]:
                for line in lines:
                    print(f"  {kind}: {line}", flush=True)
            if leaks or wrong_views or misses:
                failed.append(name)
    print("", *(ROW.format(*row) for row in rows), sep="\n")
    if failed:
        raise SystemExit(f"FAIL Meridian in front of {', '.join(failed)}")


main(*sys.argv[1:])
