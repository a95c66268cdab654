"""Tests each application that is named, or all, and compares each cache with no cache."""

import argparse
import concurrent.futures
import pathlib

from advice import DEFAULT_NAMES, test_advice
from application import Application
from applications import Datasette, DokuWiki, Gitea, Jupyter, JupyterAtLocalhost, Radicale
from caches import CACHES, start_cache, start_relay
from checks import check_direct_play, check_direct_visitors, compare_visits
from frameworks import Django, Express, FastApi, FastApiWithKey, Flask
from measure import measure_caches
from php_applications import PhpMyAdmin, PlainWordPress, Roundcube, WordPress
from report import OPTIMUM, Report, Result
from stage import Stage
from story import Story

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
ADVISED = APPLICATIONS | {"wordpress-plain": PlainWordPress()}


def play_story(stage: Stage, application: Application, cache: str | None) -> Story:
    """The story changes the application, so each play starts a new one."""
    with stage:
        application.start(stage)
        relay = start_relay(stage)
        port = start_cache(stage, cache, relay) if cache else relay.server_port
        story = Story(application, relay, f"http://{application.host}:{port}")
        story.play()
        return story


def test_application(name: str, options: argparse.Namespace, report: Report) -> None:
    application = APPLICATIONS[name]
    with Stage(options.meridian, options.packages) as stage:
        measure = measure_caches(stage, application, options.expiring)
    check_direct_visitors(measure.direct)
    result = Result(name, measure.requests, measure.spared | {OPTIMUM: measure.optimum})
    report.results.append(result)
    for cache in CACHES:
        report.add_views(result, cache, *compare_visits(measure.direct, measure.cached[cache]))
    if options.no_story or options.expiring:
        return
    # A play mostly waits for its slow origin, so all run at once.
    with concurrent.futures.ThreadPoolExecutor() as pool:
        plays = [pool.submit(play_story, Stage(options.meridian, options.packages), application, cache)
                 for cache in [None, *CACHES]]
    direct, *stories = (play.result() for play in plays)
    check_direct_play(direct)
    for cache, story in zip(CACHES, stories, strict=True):
        report.add_views(result, cache, *compare_visits(direct.collect_visits(), story.collect_visits()))
        report.add_story(name, cache, story)


def main() -> None:
    parser = argparse.ArgumentParser("tests/interop/logins/run", usage="see --help", add_help=False)
    parser.add_argument("meridian")
    parser.add_argument("packages", type=pathlib.Path)
    parser.add_argument("names", nargs="*")
    parser.add_argument("--advice", action="store_true")
    parser.add_argument("--expiring", action="store_true")
    parser.add_argument("--no-story", action="store_true")
    options = parser.parse_intermixed_args()
    if unknown := set(options.names) - set(ADVISED if options.advice else APPLICATIONS):
        parser.error(f"unknown application: {', '.join(unknown)}")
    if options.advice:
        for name in options.names or DEFAULT_NAMES:
            with Stage(options.meridian, options.packages) as stage:
                test_advice(name, stage, ADVISED[name])
        return
    report = Report()
    for name in options.names or APPLICATIONS:
        print(name, flush=True)
        test_application(name, options, report)
    report.print_tables()
    if not options.expiring:
        report.check_each_origin()
        if not options.names:
            report.check_total()
    if report.failures:
        raise SystemExit("\n".join(f"FAIL {failure}" for failure in report.failures))


main()
