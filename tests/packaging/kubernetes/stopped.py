"""Nodes die while the replicas are down, and the release is installed again."""

import json

import release
from cluster import list_objects
from commands import expect_failure, run
from release import CONSOLE, CONTROL, EDGES, VALUES
from support import wait_until
from traffic import HOT_PAGES, Client, purge_page

FRONTS = "--selector=app.kubernetes.io/component=front"
REPLICAS = "--selector=app.kubernetes.io/component=control"
# Far below the ten minutes for which a replica can wait.
STOP_SECONDS = 90


def list_lost_edges() -> list[str]:
    nodes = json.loads(run(*CONSOLE, "node", "list", "--json", CONTROL))["nodes"]
    return [node["name"] for node in nodes if node["state"] == "unhealthy"]


def send_signal(container: dict, signal: str) -> None:
    task = container["containerID"].removeprefix("containerd://")
    run("ctr", "--namespace=k8s.io", "tasks", "kill", f"--signal={signal}", task)


def check_lost_edge() -> None:
    pod = list_objects("pods", EDGES)[0]
    name = pod["metadata"]["name"]
    send_signal(pod["status"]["containerStatuses"][0], "STOP")  # or it might still unregister
    run("kubectl", "delete", "pod", name, "--force")
    wait_until("the lost edge", lambda: name in list_lost_edges(), pause=1)
    expect_failure(name, *CONSOLE, "purge", "--tag=none", "--wait=effective", "--timeout=1s", CONTROL)
    run(*CONSOLE, "node", "remove", name, CONTROL)
    release.wait_for_health()
    purge_page("/")


def kill_containers(selector: str) -> None:
    def list_containers() -> list[dict]:
        return [pod["status"]["containerStatuses"][0] for pod in list_objects("pods", selector)]

    for container in list_containers():
        send_signal(container, "KILL")
    wait_until("the restarts", lambda: all(one["restartCount"] and one["ready"] for one in list_containers()), pause=1)


def check_reinstallation(values: dict) -> None:
    run("kubectl", "scale", "statefulset/control", "--replicas=3")
    release.wait_for_ready_pods(REPLICAS, 3)
    run(*CONSOLE, "config", "put", "notes/a", '"kept"', CONTROL)
    old = release.list_ids("pods", "--selector=app.kubernetes.io/name=meridian")
    run("helm", "uninstall", "meridian")
    run(*release.UPGRADE, release.CHART, input=release.format_values(values))
    wait_until("the end of the old pods", lambda: old.isdisjoint(release.list_ids("pods")), STOP_SECONDS, pause=1)
    release.wait_for_pods()
    assert "kept" in run(*CONSOLE, "config", "get", "notes/a", CONTROL)
    for name in list_lost_edges():  # they may have stopped after the replicas
        run(*CONSOLE, "node", "remove", name, CONTROL)
    release.wait_for_health()
    Client().check_pages(HOT_PAGES)


def check_stopped_replicas() -> None:
    values = VALUES | {"regions": VALUES["regions"][:1]}
    release.install(values)
    release.wait_for_health()
    check_lost_edge()

    run("kubectl", "scale", "statefulset/control", "--replicas=0")
    wait_until("the end of the replicas", lambda: not list_objects("pods", REPLICAS), STOP_SECONDS, pause=1)
    kill_containers(EDGES)
    kill_containers(FRONTS)
    Client().check_pages(HOT_PAGES)
    release.delete_objects("pods", FRONTS, "--now")
    release.wait_for_ready_pods(FRONTS, 2)
    Client().check_pages(HOT_PAGES)

    check_reinstallation(values)
