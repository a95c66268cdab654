"""deploy/compose.yaml in front of an origin on another machine: a network namespace without a route to containers."""

import os
import shutil
import subprocess
import sys
from contextlib import ExitStack

from commands import MERIDIAN, attempt, copy_scripts, run
from containers import ECHO, IMAGE, build_image, fetch, open_project
from support import wait_until

NAMESPACE = "meridian-remote"
NETWORK = "10.213.116"
PORTS = "181"


def start_origin(stack):
    run("ip", "netns", "add", NAMESPACE)
    stack.callback(run, "ip", "netns", "delete", NAMESPACE)
    run("ip", "link", "add", NAMESPACE, "type", "veth", "peer", "name", "eth0", "netns", NAMESPACE)
    for ip, device, host in [(["ip"], NAMESPACE, 1), (["ip", "-netns", NAMESPACE], "eth0", 2)]:
        run(*ip, "address", "add", f"{NETWORK}.{host}/30", "dev", device)
        run(*ip, "link", "set", device, "up")
    command = ["ip", "netns", "exec", NAMESPACE, sys.executable, "-c", ECHO]
    stack.callback(stack.enter_context(subprocess.Popen(command, stderr=subprocess.DEVNULL)).kill)
    wait_until("the origin", lambda: fetch(f"http://{NETWORK}.2:8000/").status == 200)


def check_origin(folder):
    (folder / "site.toml").write_text(f'origin = "http://{NETWORK}.2:8000"\nhosts = ["shop.example"]\n')
    run(MERIDIAN, "site", "put", "shop", folder / "site.toml")
    for port in ["87", "89", "91"]:
        reply = fetch(f"http://localhost:{PORTS}{port}/", "--header", "Host: shop.example", "--header", "Page: remote")
        assert reply.status == 200 and '"page": "remote"' in reply.body, reply
    print("three edges reach an origin on another machine")


build_image()
with copy_scripts() as folder, ExitStack() as stack:
    os.environ.update(MERIDIAN_PORTS=PORTS, MERIDIAN_IMAGE=IMAGE, MERIDIAN_ORIGIN_NETWORK=f"{NETWORK}.0/30",
                      MERIDIAN_DIR=f"{folder}/.meridian", COMPOSE_PROJECT_NAME="meridian-remote-test")
    shutil.copy("deploy/compose.yaml", folder)
    shutil.copytree("deploy/config", folder / "config")
    run(folder / "prepare")
    start_origin(stack)
    with open_project("--file", folder / "compose.yaml") as compose:
        run(*compose, "up", "--detach")
        wait_until("all nodes", lambda: "10 of 10 nodes ready." in attempt(MERIDIAN, "status").stdout)
        check_origin(folder)
