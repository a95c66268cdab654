"""deploy/restart of deploy/app while the origin is down. Each page is cached in only one region."""

import itertools
import json
import os
import shutil
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from commands import copy_scripts, run
from containers import IMAGE, build_image, describe_echo, fetch, open_project
from support import TIME_SCALE, free_port, wait_until

PORTS = {f"{name}_PORT": str(free_port()) for name in ["HTTP", "HTTPS", "CONSOLE"]}
SITE = f"https://shop.example:{PORTS['HTTPS_PORT']}"
PAGES = [f"/{region}/{number}?meridian-from={region}" for number in range(40) for region in ["iad", "fra", "nrt"]]
# A request can itself move a page to another edge, so most get none until the end.
HOT_PAGES = PAGES[:9]
PURGED_PAGES = PAGES[60:]


def visit(page):
    return fetch(SITE + page, "--header", f"Page: {page}",
                 "--cacert", "../.meridian/local-ca/ca.pem", "--connect-to", "::127.0.0.1:")


def check_page(page, is_purged=False):
    reply = visit(page)
    if is_purged:
        assert reply.status in (502, 503, 504), (page, reply)
    else:
        assert reply.status == 200 and json.loads(reply.body)["page"] == page, (page, reply)


def purge_pages(compose, restart):
    purged = []
    for page in itertools.takewhile(lambda _: not restart.done(), itertools.cycle(PURGED_PAGES)):
        run(*compose, "exec", "-T", "console", "/meridian", "purge", SITE + page.partition("?")[0],
            "--wait=effective", f"--timeout={5 * TIME_SCALE}s")
        check_page(page, is_purged=True)
        purged.append(page)
        time.sleep(2)
    return purged


def check_restart(compose):
    for page in PAGES:
        check_page(page)
    run(*compose, "kill", "web")
    requests = 0
    with ThreadPoolExecutor() as pool:
        restart = pool.submit(run, "../restart", env=os.environ | {"COMPOSE": " ".join(compose)})
        purges = pool.submit(purge_pages, compose, restart)
        while not restart.done():
            check_page(HOT_PAGES[requests % len(HOT_PAGES)])
            requests += 1
            time.sleep(0.1)
    assert restart.result().count("is back") == 8
    purged = purges.result()
    with ThreadPoolExecutor() as pool:
        list(pool.map(lambda page: check_page(page, page in purged), PAGES))
    print(f"a restart without the origin failed none of {requests} requests and {len(purged)} purges, and lost no page")


build_image()
os.environ.update(PORTS, ORIGIN="http://web:8000", DOMAIN="shop.example", CERTIFICATE="local", BIND="127.0.0.1",
                  MERIDIAN_IMAGE=IMAGE, COMPOSE_PROJECT_NAME="meridian-outage-test")
with copy_scripts() as folder:
    os.chdir(shutil.copytree("deploy/app", folder / "app", ignore=shutil.ignore_patterns(".env")))
    run("../prepare")
    Path("compose.override.yaml").write_text(json.dumps({"services": {"web": describe_echo(networks=["origin"])}}))
    with open_project() as compose:
        run(*compose, "up", "--detach", "web", "console")
        for region in ["iad", "fra", "nrt"]:
            wait_until(region, lambda region=region: f"{region}-1; hit" in visit(f"/?meridian-from={region}").cache)
        check_restart(compose)
