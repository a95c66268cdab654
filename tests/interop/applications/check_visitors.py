"""`meridian load --visitors` against real Chromium: both browse a cold cache, with and without the preset."""

import json
import pathlib
import time

from apache import serve_php
from stage import Stage, claim
from wordpress import install_wordpress

BROWSE = pathlib.Path(__file__).resolve().with_name("browse.mjs")
VISITORS = 10
PAUSES = 4  # between the pages of a visit
MAX_POINTS = 5
PAGES = ["news", "about", "shop", "team", "contact"]
WAGTAIL_PAGES = f"""
from home.models import HomePage
for title in {PAGES}:
    HomePage.objects.first().add_child(instance=HomePage(title=title))
"""


def start_wordpress(stage):
    # Each cache has its own port.
    home = f"define('WP_HOME', 'http://' . ($_SERVER['HTTP_HOST'] ?? '127.0.0.1:{stage.port}'));"
    posts = "".join(f"wp_insert_post(['post_title' => '{page}', 'post_status' => 'publish']);" for page in PAGES)
    serve_php(stage, install_wordpress(stage, home, "<?php", posts), "FallbackResource /index.php")


def start_wagtail(stage):
    tools = stage.packages / "python/bin"
    manage = [tools / "python", "manage.py"]
    stage.run(tools / "wagtail", "start", "blog", ".")
    # A new project has no menu, and a welcome screen that leads to the admin.
    (stage.folder / "home/templates/home/welcome_page.html").write_text("<h1>{{ page.title }}</h1>")
    base = stage.folder / "blog/templates/base.html"
    menu = "".join(f'<a href="/{page}/">{page}</a>' for page in PAGES)
    base.write_text(base.read_text().replace("</body>", f"{menu}</body>"))
    # Browsers guess a TTL from the age of a file, so new ones would expire during the slower run.
    stage.run("find", ".", "-type", "f", "-exec", "touch", "-d", "last week", "{}", "+")
    stage.run(*manage, "migrate")
    stage.run(*manage, "shell", "-c", WAGTAIL_PAGES)
    stage.serve(*manage, "runserver", "--noreload", f"127.0.0.1:{stage.port}")


def browse_with_chromium(cdn):
    cdn.run("node", BROWSE, f"http://{cdn.site}/", str(VISITORS))


def browse_with_load(cdn, seconds):
    """One after the other and as slowly as Chromium, so that as many responses expire."""
    pause = f"{round(1000 * seconds / VISITORS / PAUSES)}ms"
    for seed in range(VISITORS):
        cdn.run(cdn.meridian, "load", "--visitors", "1", "--seed", str(seed), "--think", pause)


def start_edge(cdn, application, options):
    cdn.start(cdn.meridian, "up", application.origin, *options, "--regions", "fra", "--port", "0")
    file = cdn.folder / ".meridian/cluster.json"
    cdn.wait_until("the CDN runs", file.exists, pause=0.1)
    cdn.site = json.loads(file.read_text())["site"].removeprefix("http://")


def count_hits(cdn):
    """Returns the requests that the edge got, and the percentage of them that it spared the origin."""
    [status] = cdn.call_edges("/v1/status")
    requests = status["requests"]["total"]
    return requests, 100 * (1 - sum(origin["attempts"] for origin in status["origins"]) / requests)


def measure_hits(application, options, browse):
    with Stage(application.meridian, application.packages) as cdn:
        start_edge(cdn, application, options)
        browse(cdn)
        return count_hits(cdn)


def compare_clients(name, application, options):
    """Returns the difference in points."""
    began = time.monotonic()
    real_requests, real = measure_hits(application, options, browse_with_chromium)
    seconds = time.monotonic() - began
    requests, hits = measure_hits(application, options, lambda cdn: browse_with_load(cdn, seconds))
    print(f"     {' '.join([name, *options]):30} Chromium {real:3.0f} % of {real_requests:3}, "
          f"load {hits:3.0f} % of {requests:3}", flush=True)
    return abs(real - hits)


APPLICATIONS = {
    "WordPress": (start_wordpress, "wordpress"),
    "Wagtail": (start_wagtail, "django"),
}


def check(stage):
    for name, (start, preset) in APPLICATIONS.items():
        with Stage(stage.meridian, stage.packages) as application:
            start(application)
            points = max(compare_clients(name, application, options) for options in [[], ["--preset", preset]])
        claim(f"visitors of {name} are within {MAX_POINTS} points of Chromium", points <= MAX_POINTS, points)
