"""A release joins a cluster from `meridian init`, whose replica and front door run outside Kubernetes."""

import json
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from urllib.request import Request, urlopen

import release
import yaml
from cluster import HOME, NODE, wait_for_command, write_file
from commands import MERIDIAN, run
from release import EDGES
from support import wait_until
from traffic import Client

import origin

HEADING = "Add a Kubernetes cluster as a region"
DIRECTORY = f"--dir={HOME}/control"
PAGES = [f"/joined/{number}" for number in range(20)]


def start_node(nodes: ExitStack, role: str) -> subprocess.Popen:
    with open(f"/var/log/host-{role}.log", "a") as log:
        node = subprocess.Popen([MERIDIAN, role, f"--config={HOME}/{role}/{role}.toml"], stderr=log)
    nodes.callback(node.wait)
    nodes.callback(node.kill)
    return node


def invite(*arguments: str) -> dict:
    return json.loads(run(MERIDIAN, "invite", *arguments, "--json", DIRECTORY))


def list_edges() -> list[tuple[str, str]]:
    nodes = json.loads(run(MERIDIAN, "node", "list", "--json", DIRECTORY))["nodes"]
    return [(node["name"], node["state"]) for node in nodes if node["role"] == "edge" and node["state"] != "invited"]


def wait_for_health() -> None:
    release.wait_for_pods()
    wait_until("the edges", lambda: list_edges() == [("sin-1", "healthy"), ("sin-2", "healthy")], pause=1)
    wait_for_command(MERIDIAN, "status", "--check", DIRECTORY)


def check_pages(client: Client) -> None:
    """At the region's own Service, and from a front door elsewhere, which uses the node ports."""
    for page in PAGES:
        assert client.fetch(page).body == origin.build_body(page), page
        with urlopen(Request(f"http://{NODE}:8090{page}", headers={"Host": "shop.example"})) as response:
            assert response.read() == origin.build_body(page), page


def install_chart() -> tuple[dict, str]:
    """Follows the manual. Returns the values, and the name of the invitation."""
    release.delete_namespace()
    values = yaml.safe_load(release.find_block(HEADING, "yaml"))
    values |= {"join": {"url": f"https://{NODE}:8082"}, "tls": {"secrets": ["shop-tls"]}}
    write_file("values.yaml", release.format_values(values))
    first, *lines, helm = release.find_commands(HEADING).splitlines()
    invitation = invite(*first.split(" invite ")[1].split(" --json")[0].split())
    write_file("join-token", invitation["token"] + "\n")
    release.run_shell("\n".join(lines))
    run("kubectl", "label", "namespace", "meridian", "pod-security.kubernetes.io/enforce=restricted")
    run("kubectl", "create", "secret", "tls", "shop-tls", "--cert=shop.pem", "--key=shop.key", cwd=HOME)
    assert "edge-sin" in release.run_shell(helm)
    return values, invitation["id"]


def check_join() -> None:
    with ExitStack() as nodes:
        run(MERIDIAN, "init", NODE, "--region=iad", f"--origin-networks={NODE}/32", DIRECTORY)
        replica = start_node(nodes, "control")
        listeners = [f"--listen={NODE}:8090", f"--https={NODE}:8453"]
        run(MERIDIAN, "join", f"https://{NODE}:8082", "--token-file=-", f"--dir={HOME}/front", *listeners,
            input=invite("front", "--region=iad")["token"])
        start_node(nodes, "front")
        values, invitation = install_chart()
        wait_for_health()
        site = write_file("shop.toml", f'name = "shop"\nhosts = ["shop.example"]\norigin = "http://{NODE}:8000"')
        run(MERIDIAN, "site", "put", "shop", site, DIRECTORY)
        client = Client("edge-sin")
        for _ in range(3):
            check_pages(client)
        # HTTP and HTTPS have separate entries.
        assert all(origin.requests[page] <= 2 for page in PAGES), "the edges must act as one cache"
        origin.versions.update(PAGES)
        run(MERIDIAN, "purge", "--all", "--wait=effective", DIRECTORY)
        check_pages(client)
        run(MERIDIAN, "explain", f"https://shop.example{PAGES[0]}", DIRECTORY)

        run(MERIDIAN, "node", "remove", invitation, DIRECTORY)
        values["edge"] = {"memoryCache": "128MiB"}
        with ThreadPoolExecutor(1) as pool:
            upgrade = pool.submit(release.upgrade, values)
            wait_until("the rollout", lambda: check_pages(client) or upgrade.done(), seconds=600, pause=1)
        upgrade.result()
        wait_for_health()

        replica.kill()
        release.delete_objects("pods", EDGES, "--now")
        release.wait_for_ready_pods(EDGES, 2)
        check_pages(client)

        start_node(nodes, "control")
        run("helm", "uninstall", "meridian")
        release.upgrade(values)
        wait_for_health()
        check_pages(Client("edge-sin"))
