"""Lets `meridian tune` write a site file from one visit, and sends other visitors and the story through that file.

They must see what they see without a cache, also if the visit had no login. They get no fewer hits than without a file.
"""

import pathlib
import subprocess

from application import Application
from caches import start_cluster, start_relay
from checks import check_direct_play, check_direct_visitors, compare_visits
from client import Visit
from measure import Crowd
from recording import USER, record_visit
from stage import TIMEOUT, Stage, claim
from story import Story
from support import free_port, is_listening
from visitor import Visitor

DEFAULT_NAMES = ["express", "flask", "django", "dokuwiki", "wordpress", "wordpress-plain", "phpmyadmin"]
VISITORS = 8
# Without these, a file without rules would pass.
MUST_GAIN = {"express", "flask", "wordpress-plain"}


def tune_site(crowd: Crowd, logs_in: bool) -> pathlib.Path:
    """Returns the site file."""
    stage, port = crowd.stage, free_port()
    origin = f"http://127.0.0.1:{crowd.relay.server_port}"
    command = [stage.meridian, "tune", origin, "--listen", f"127.0.0.1:{port}"]
    tune = stage.enter_context(subprocess.Popen(command, cwd=stage.folder, stdin=subprocess.PIPE, text=True))
    stage.callback(tune.kill)
    stage.wait_until("tune listens", lambda: is_listening(("127.0.0.1", port)) or tune.poll() is not None, pause=0.1)
    visitor = Visitor(USER, f"http://{crowd.application.host}:{port}", crowd.application, crowd.recording)
    visitor.browse(logs_in)
    check_direct_visitors(visitor.visits)
    tune.communicate("\n", TIMEOUT)
    claim("tune succeeds", tune.returncode == 0)
    file = stage.folder / "site.toml"
    text = file.read_text()
    print(text, flush=True)
    # A short value, such as a language, can be there by chance.
    values = [cookie.value for cookie in visitor.jar if len(cookie.value) >= 16]
    claim("the file has no value of a cookie", not any(value in text for value in values))
    return file


def send_visitors(crowd: Crowd) -> dict[str, Visit]:
    crowd.visitors.clear()
    crowd.send_wave(VISITORS)
    return crowd.collect_visits()


def restart_cluster(crowd: Crowd, site_file: pathlib.Path | None) -> None:
    stage = crowd.stage
    stage.stop(stage.meridian)
    crowd.site = f"http://{crowd.application.host}:{start_cluster(stage, stage.meridian, crowd.relay, site_file)}"


def check_views(who: str, direct: dict[str, Visit], cached: dict[str, Visit]) -> None:
    leaks, wrong_views = compare_visits(direct, cached)
    claim(f"{who} see what they see without a cache", not leaks + wrong_views, "\n".join(leaks + wrong_views))


def check_tuned_site(name: str, stage: Stage, application: Application, direct_story: Story, logs_in: bool) -> None:
    application.start(stage)
    crowd = Crowd(stage, application, record_visit(stage, application, start_relay(stage)), None)
    direct = send_visitors(crowd)
    check_direct_visitors(direct)
    hits = []
    for site_file in [None, tune_site(crowd, logs_in)]:
        restart_cluster(crowd, site_file)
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
