"""The steps of the manual for deploy/app: `status`, an added edge, a backup and its restore."""

import json
import os
import re
import shutil
from pathlib import Path

from commands import attempt, copy_scripts, run
from containers import IMAGE, build_image, describe_echo, fetch, open_project
from support import free_port, wait_until

PORTS = {f"{name}_PORT": str(free_port()) for name in ["HTTP", "HTTPS", "CONSOLE"]}
GUIDE = Path("deploy/manual/start/multi-region.md").read_text()
ADDED_EDGE = re.search(r"(?s)### Add an edge\n.*?```yaml\n(.*?)```", GUIDE)[1]


def visit(host, path):
    return fetch(f"https://{host}:{PORTS['HTTPS_PORT']}{path}",
                 "--cacert", "../.meridian/local-ca/ca.pem", "--connect-to", "::127.0.0.1:")


def check_status(compose, meridian):
    wait_until("no problems", lambda: attempt(*meridian, "status", "--check").returncode == 0)
    status = run(*meridian, "status")
    assert status.startswith("No problems, 9 of 9 nodes ready.") and "not ready" not in status, status
    run(*compose, "stop", "front-1")
    status = run(*meridian, "status")
    assert status.startswith("Front door front-1 is down.") and "meridian logs" not in status, status
    run(*compose, "start", "front-1")
    print("status names a stopped front door")


def check_added_edge(compose, meridian):
    file = Path("compose.yaml")
    file.write_text(file.read_text().replace("\nservices:\n", f"\nservices:\n{ADDED_EDGE}")
                    .replace("\nvolumes: {", "\nvolumes: {syd-1: , "))
    run(*compose, "up", "--detach", "syd-1")
    wait_until("hits in syd", lambda: "syd-1; hit" in visit("shop.example", "/?meridian-from=syd").cache)
    wait_until("ten nodes", lambda: run(*meridian, "status").startswith("No problems, 10 of 10 nodes ready."))
    assert "syd-1" in run(*meridian, "explain", "https://shop.example/", "--region", "syd")
    print("an added edge serves visitors, and commands see it")


def check_backup(compose, meridian):
    Path("config/blog.toml").write_text('origin = "http://web:8000"\nhosts = ["blog.example"]\ncertificate = "local"\n')
    run(*meridian, "site", "put", "blog", "/etc/meridian/blog.toml")
    backup = run(*meridian, "backup", "-")
    run(*compose, "down", "--volumes", "--timeout", "0")
    run(*compose, "up", "--detach", "control-1", "control-2", "control-3")
    restore = [*compose, "run", "--rm", "-T", "--no-deps", "console", "restore", "-"]
    run(*restore, input=backup)
    run(*compose, "up", "--detach", "web", "console")
    wait_until("the restored site", lambda: visit("blog.example", "/").status == 200)
    print("a backup restores a site after all volumes were lost")


build_image()
os.environ.update(PORTS, ORIGIN="http://web:8000", DOMAIN="shop.example", CERTIFICATE="local", BIND="127.0.0.1",
                  MERIDIAN_IMAGE=IMAGE, COMPOSE_PROJECT_NAME="meridian-upkeep-test")
with copy_scripts() as folder:
    os.chdir(shutil.copytree("deploy/app", folder / "app", ignore=shutil.ignore_patterns(".env")))
    run("../prepare")
    Path("compose.override.yaml").write_text(json.dumps({"services": {"web": describe_echo(networks=["origin"])}}))
    with open_project() as compose:
        run(*compose, "up", "--detach", "web", "console")
        for check in [check_status, check_added_edge, check_backup]:
            check(compose, [*compose, "exec", "-T", "console", "/meridian"])
