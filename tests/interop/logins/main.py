"""Tests each application that is named, or all, and compares each cache with no cache."""

import argparse
import concurrent.futures
import contextlib
import os
import pathlib

from application import Application
from applications import Datasette, DokuWiki, Gitea, Jupyter, JupyterAtLocalhost, Radicale
from caches import SEEDED, list_caches, start_cache, start_cluster, start_relay
from checks import check_direct_play
from frameworks import Django, Express, FastApi, FastApiWithKey, Flask
from measure import Measure
from php_applications import PhpMyAdmin, PlainWordPress, Roundcube, WordPress
from report import Report
from stage import Stage
from story import Story
from tuning import DEFAULT_NAMES, test_tuning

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
    "wordpress": WordPress(),
    "phpmyadmin": PhpMyAdmin(),
    "roundcube": Roundcube(),
}
TUNED = APPLICATIONS | {"wordpress-plain": PlainWordPress()}


def play_story(stage: Stage, application: Application, cache: str | None, program: str | None, rules: str) -> Story:
    """The story changes the application, so each play starts a new one."""
    with stage:
        application.start(stage)
        relay = start_relay(stage)
        if program:
            port = start_cluster(stage, program, relay, rules)
        else:
            port = start_cache(stage, cache, None, relay) if cache else relay.server_port
        story = Story(application, relay, f"http://{application.host}:{port}")
        story.play()
        return story


def compare_stories(name: str, report: Report) -> None:
    measure = report.measures[name]
    meridian, packages = measure.stage.meridian, measure.stage.packages
    # A play mostly waits for its slow origin, so all run at once.
    with concurrent.futures.ThreadPoolExecutor() as pool:
        plays = {cache: pool.submit(play_story, Stage(meridian, packages), measure.application, cache, program,
                                    measure.rules.get(cache, ""))
                 for cache, program in measure.caches.items() if cache != SEEDED}
    stories = {cache: play.result() for cache, play in plays.items()}
    check_direct_play(stories[None])
    report.add_visits(name, {cache: story.collect_visits() for cache, story in stories.items()})
    for cache in filter(None, stories):
        report.add_story(name, cache, stories[cache])


def test_applications(names: list[str], options: argparse.Namespace) -> Report:
    """TTLs expire in real time. All applications keep running, so they share each wait, and other work fills it."""
    caches = list_caches(options.meridian, options.baseline)
    measures = {}
    report = Report(measures)
    with contextlib.ExitStack() as stages:
        for name in names:
            print(f"{name}: visitors at once", flush=True)
            stage = stages.enter_context(Stage(options.meridian, options.packages))
            measures[name] = Measure(stage, APPLICATIONS[name], caches)
            measures[name].send_at_once()
        rounds = [("a guest after an expiry", Measure.send_after_expiry),
                  ("a user after an expiry", Measure.send_after_expiry),
                  ("an outage after an expiry", Measure.send_in_outage)]
        for number, (title, send_visitors) in enumerate(rounds):
            for name in names[number::len(rounds)]:
                print(f"{name}: a herd", flush=True)
                measures[name].send_herd()
                if not options.no_story:
                    print(f"{name}: the story", flush=True)
                    compare_stories(name, report)
            print(title, flush=True)
            for measure in measures.values():
                send_visitors(measure)
    for name, measure in measures.items():
        report.add_visits(name, measure.visits)
    return report


def main() -> None:
    parser = argparse.ArgumentParser("tests/interop/logins/run", usage="see --help", add_help=False)
    parser.add_argument("meridian")
    parser.add_argument("packages", type=pathlib.Path)
    parser.add_argument("names", nargs="*")
    parser.add_argument("--tune", action="store_true")
    parser.add_argument("--baseline", type=os.path.realpath)
    parser.add_argument("--no-story", action="store_true")
    options = parser.parse_intermixed_args()
    if unknown := set(options.names) - set(TUNED if options.tune else APPLICATIONS):
        parser.error(f"unknown application: {', '.join(unknown)}")
    if options.tune:
        for name in options.names or DEFAULT_NAMES:
            test_tuning(name, TUNED[name], options.meridian, options.packages)
        return
    report = test_applications(options.names or list(APPLICATIONS), options)
    report.print_tables()
    report.check_each_origin()
    if not options.names:
        report.check_total()
    if report.failures:
        raise SystemExit("\n".join(f"FAIL {failure}" for failure in report.failures))


main()
