"""The Helm release, and the commands of the manual."""

import json
import re
import shutil
import subprocess
from pathlib import Path

import yaml
from cluster import HOME, list_objects, wait_for_command, write_file
from commands import attempt, create_certificate, run
from support import TIME_SCALE, wait_until

PAGES = ["reference/helm-chart.md", "start/multi-region.md"]
MANUAL = "".join(Path("deploy/manual", page).read_text() for page in PAGES)
INSTALLATION = "Run everything in one Kubernetes cluster"
CHART = Path("deploy/helm").resolve()
EDGES = "--selector=app.kubernetes.io/component=edge"
REGIONS = ["fra", "iad"]
UPGRADE = ["helm", "upgrade", "--install", "meridian", f"--timeout={10 * TIME_SCALE}m", "--values=-"]
CONSOLE = ["kubectl", "exec", "deploy/console", "--", "/meridian"]
CONTROL = "--control=https://control:8080"
# The manual's values, for one small node.
SMALL = {role: {"resources": {"requests": {"cpu": "50m"}}} for role in ["edge", "front", "control", "origin"]}


def find_block(heading, language):
    return re.findall(rf"(?s)```{language}\n(.*?)```", MANUAL.split(f"# {heading}\n")[1])[0]


VALUES = yaml.safe_load(find_block(INSTALLATION, "yaml")) | {
    "regions": [{"name": name, "nodeSelector": {}} for name in REGIONS],
}


def merge_values(base, changes):
    tables = [key for key in changes if isinstance(base.get(key), dict)]
    return base | changes | {key: merge_values(base[key], changes[key]) for key in tables}


def format_values(values):
    return json.dumps(merge_values(SMALL, values))


def prepare_folder():
    """The manual's commands run in HOME, so that a developer's deploy/.meridian stays as it is."""
    (HOME / "deploy").mkdir()
    shutil.copy("deploy/prepare", HOME / "deploy")
    (HOME / "deploy/helm").symlink_to(CHART)
    for file in create_certificate(HOME, "shop.example"):
        file.rename(HOME / f"shop{file.suffix}")


def read_secret(name):
    return (HOME / "deploy/.meridian" / name).read_text()


def find_commands(heading):
    return find_block(heading, "sh")


def run_shell(commands):
    return run("bash", "-euo", "pipefail", "-c", commands, cwd=HOME)


def run_manual(heading, values):
    write_file("values.yaml", format_values(values))
    return run_shell(find_commands(heading))


def delete_namespace():
    if attempt("kubectl", "get", "namespace", "meridian").returncode == 0:
        run("kubectl", "delete", "deployments,statefulsets,replicasets,jobs", "--all")
        run("kubectl", "delete", "pods", "--all", "--grace-period=1")
        run("kubectl", "delete", "namespace", "meridian")


def create_namespace():
    """Removes any release, and follows the manual up to its Helm command, which it returns."""
    delete_namespace()
    *lines, helm = find_commands(INSTALLATION).splitlines()
    run_shell("\n".join(lines))
    return helm


def upgrade(values):
    run(*UPGRADE, CHART, "--wait", input=format_values(values))


def install(values):
    create_namespace()
    upgrade(values)
    wait_for_pods()


def require_release():
    """Returns the values of a healthy release. That of an earlier step is reused if only its image differs."""
    running = json.loads(attempt("helm", "get", "values", "meridian", "--output=json").stdout or "{}")
    values = VALUES | {"image": running.get("image", VALUES["image"])}
    if running != merge_values(SMALL, values):
        install(values)
    wait_for_health()
    return values


def wait_for_pods():
    """Until all rollouts have ended, and the old pods are gone. No container may have been killed."""
    def is_settled():
        objects = list_objects("deployments,statefulsets,pods", "--selector=app.kubernetes.io/component!=check")
        pods = [one for one in objects if one["kind"] == "Pod"]
        workloads = [one for one in objects if one["kind"] != "Pod"]
        for pod in pods:
            for container in pod["status"].get("containerStatuses", []):
                assert container["restartCount"] == 0, (pod["metadata"]["name"], container["lastState"])
        return len(pods) == sum(one["spec"]["replicas"] for one in workloads) and all(map(is_rolled_out, workloads))

    wait_until("the pods", is_settled, seconds=600, pause=3)


def list_ids(kinds, *options):
    return {one["metadata"]["uid"] for one in list_objects(kinds, *options)}


def wait_for_ready_pods(selector, count):
    """Until Services lead to them. Unlike `wait_for_pods`, it allows for other pods that are missing or restarted."""
    def count_ready():
        pods = {one["metadata"]["uid"] for one in list_objects("pods", selector) if is_ready(one)}
        endpoints = [endpoint for one in list_objects("endpointslices") for endpoint in one["endpoints"] or []]
        return len(pods & {one["targetRef"]["uid"] for one in endpoints if one["conditions"]["ready"]})

    def is_ready(pod):
        return any(one["ready"] for one in pod["status"].get("containerStatuses", []))

    wait_until(selector, lambda: count_ready() == count, seconds=300, pause=1)


def delete_objects(kinds, selector, *options):
    """kubectl's own wait can hang if an object returns at once under the same name."""
    old = list_ids(kinds, selector)
    assert old, (kinds, selector)
    run("kubectl", "delete", kinds, selector, "--wait=false", *options)
    wait_until("the deletion", lambda: old.isdisjoint(list_ids(kinds, selector)), seconds=600, pause=1)


def is_rolled_out(workload):
    status = workload["status"]
    counts = {status.get(key, 0) for key in ["replicas", "updatedReplicas", "readyReplicas"]}
    is_seen = status.get("observedGeneration") == workload["metadata"]["generation"]
    return is_seen and counts == {workload["spec"]["replicas"]}


def wait_for_health():
    wait_for_pods()
    wait_for_command(*CONSOLE, "status", "--check", CONTROL)


def find_address(service):
    return run("kubectl", "get", "service", service, "--output=jsonpath={.spec.clusterIP}")


def keep_pod_logs():
    """The kubelet deletes the log of a pod with the pod."""
    script = "while sleep 5; do cp --recursive --link --no-clobber /var/log/pods/. /var/log/all-pods; done"
    subprocess.Popen(["sh", "-c", script], stderr=subprocess.DEVNULL)


def wait_for_repeated_purge():
    """The chart repeats a purge of everything softly. Returns when the edges have applied that."""
    def is_repeated():
        history = json.loads(run(*CONSOLE, "purge", "history", "--json", CONTROL))
        return '"soft": true' in json.dumps(history)

    wait_until("the repeated purge", is_repeated, pause=1)
    run(*CONSOLE, "purge", "--tag=none", "--wait=effective", CONTROL)  # edges apply purges in order
