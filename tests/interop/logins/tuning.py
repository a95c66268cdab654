"""Lets `meridian tune` write a site file from one visit, and sends other visitors and the story through that file.

They must see what they see without a cache, also if the visit had no login. They get no fewer hits than without a file.
"""

import pathlib

from application import Application
from caches import start_cluster, start_relay
from checks import check_direct_play, check_direct_visitors, compare_visits
from client import Visit
from measure import Crowd
from recording import record_visit
from stage import Stage, claim
from story import Story
from tune_command import write_rules

DEFAULT_NAMES = ["express", "flask", "django", "dokuwiki", "wordpress", "wordpress-plain", "phpmyadmin"]
VISITORS = 8
# Without these, a file without rules would pass.
MUST_GAIN = {"express", "flask", "wordpress-plain"}


def send_visitors(crowd: Crowd) -> dict[str, Visit]:
    crowd.visitors.clear()
    crowd.send_wave(VISITORS)
    return crowd.collect_visits()


def restart_cluster(crowd: Crowd, rules: str) -> None:
    stage = crowd.stage
    stage.stop(stage.meridian)
    crowd.site = f"http://{crowd.application.host}:{start_cluster(stage, stage.meridian, crowd.relay, rules)}"


def check_views(who: str, direct: dict[str, Visit], cached: dict[str, Visit]) -> None:
    leaks, wrong_views = compare_visits(direct, cached)
    claim(f"{who} see what they see without a cache", not leaks + wrong_views, "\n".join(leaks + wrong_views))


def check_tuned_site(name: str, stage: Stage, application: Application, direct_story: Story, logs_in: bool) -> None:
    application.start(stage)
    crowd = Crowd(stage, application, record_visit(stage, application, start_relay(stage)), None)
    direct = send_visitors(crowd)
    check_direct_visitors(direct)
    hits = []
    for rules in ["", write_rules(stage, stage.meridian, application, crowd.recording, logs_in)]:
        print(rules, flush=True)
        restart_cluster(crowd, rules)
        visits = send_visitors(crowd)
        check_views("new visitors", direct, visits)
        hits.append(sum(visit.is_hit for visit in visits.values()))
    before, after = hits
    is_enough = after > before if name in MUST_GAIN else after >= before
    claim(f"{after} of {len(direct)} requests are hits with the file, and {before} without it", is_enough)
    story = Story(application, crowd.relay, crowd.site)
    story.play()
    check_views("the clients of the story", direct_story.collect_visits(), story.collect_visits())


def test_tuning(name: str, application: Application, meridian: str, packages: pathlib.Path) -> None:
    """The story changes the application, so each play starts a new one."""
    with Stage(meridian, packages) as stage:
        application.start(stage)
        relay = start_relay(stage)
        direct_story = Story(application, relay, f"http://{application.host}:{relay.server_port}")
        direct_story.play()
    check_direct_play(direct_story)
    for logs_in in [False, True]:
        print(f"{name}: tuned {'with' if logs_in else 'without'} a login", flush=True)
        with Stage(meridian, packages) as stage:
            check_tuned_site(name, stage, application, direct_story, logs_in)
