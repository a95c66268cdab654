"""The manual's commands that replace the workloads of the edges. All pods have the new program."""

import json
import shutil
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import release
import yaml
from cluster import HOME, IMAGES, list_objects
from commands import expect_failure, run
from manifests import RELEASED
from release import CHART, EDGES, UPGRADE, VALUES
from support import wait_until
from traffic import Client, Traffic

IAD = {"name": "iad", "nodeSelector": {}, "service": {"type": "ClusterIP"}}


def count_edges():
    """By the region in their environment, which no label changes."""
    variables = (one for pod in list_objects("pods", EDGES) for one in pod["spec"]["containers"][0]["env"])
    return Counter(one["value"] for one in variables if one["name"] == "REGION")


def label_node(region):
    run("kubectl", "label", "node", "node1", "--overwrite", f"topology.kubernetes.io/region={region}")


def count_selected(name):
    """The ready pods that both the Service and the network policy of this name select."""
    service, policy = list_objects("service,networkpolicy", name)
    labels = [*service["spec"]["selector"].items(), *policy["spec"]["podSelector"]["matchLabels"].items()]
    pods = list_objects("pods", "--selector=" + ",".join(map("=".join, labels)))
    running = [pod for pod in pods if "deletionTimestamp" not in pod["metadata"]]
    return sum(container["ready"] for pod in running for container in pod["status"].get("containerStatuses", []))


@contextmanager
def expect_no_gap(name):
    stopped = threading.Event()

    def watch_pods():
        while not stopped.wait(1):
            assert count_selected(name) >= 2, name

    with ThreadPoolExecutor() as pool:
        watch = pool.submit(watch_pods)
        try:
            yield
        finally:
            stopped.set()
    watch.result()


def apply_manifests():
    """A ConfigMap has the files that the image of that release had."""
    files = [f"--from-literal={role}.toml=" + run("git", "show", f"6eb5281c:deploy/config/{role}.toml")
             for role in ["control", "edge", "front", "origin"]]
    run("kubectl", "create", "configmap", "released", *files)
    for name in ["cluster", "control", "edge-fra", "front", "origin"]:
        objects = list(filter(None, yaml.safe_load_all(run("git", "show", f"6eb5281c:deploy/kubernetes/{name}.yaml"))))
        for one in objects:
            if one["kind"] in ["Deployment", "StatefulSet"]:
                pod = one["spec"]["template"]["spec"]
                pod.setdefault("volumes", []).append({"name": "config", "configMap": {"name": "released"}})
                [container] = pod["containers"]
                container.setdefault("volumeMounts", []).append({"name": "config", "mountPath": "/etc/meridian"})
                container["image"] = IMAGES[0]
                container["resources"]["requests"]["cpu"] = "50m"
        run("kubectl", "apply", "--filename=-", input=yaml.safe_dump_all(objects))


def check_manifests():
    release.create_namespace()
    label_node("fra")
    apply_manifests()
    release.wait_for_pods()
    kinds = "deployments,statefulsets,services,networkpolicies,poddisruptionbudgets"
    before = {one["metadata"]["uid"] for one in list_objects(kinds)}
    before -= {one["metadata"]["uid"] for one in list_objects("deployments", EDGES)}
    with expect_no_gap("edge-fra"):
        release.run_manual("Adopt the manifests", RELEASED | {"image": IMAGES[1]})
        release.wait_for_health()
    assert before < {one["metadata"]["uid"] for one in list_objects(kinds)}
    for one in list_objects("services,networkpolicies,poddisruptionbudgets"):
        assert "topology.kubernetes.io" not in json.dumps(one["spec"]), one
    assert Client().fetch("/", port=80).getheader("location") == "http://fra.cdn.example/"
    assert Client("edge-fra").fetch("/", port=80).status == 200
    run(*UPGRADE, CHART, input=release.format_values(VALUES))
    run("helm", "uninstall", "meridian")
    assert list_objects(kinds) == []


def check_old_selector():
    chart = release.extract_chart("00dd6080")
    # The default size of the disk cache differs between the charts.
    values = VALUES | {"regions": [IAD, VALUES["regions"][0]], "edge": {"diskCacheGiB": 10}}
    label_node("iad")
    release.install(VALUES | {"regions": [IAD]}, chart)
    # The name of the second region is not the label of its node, so its pods multiply up to the quota.
    label_node("eu-central-1")
    run("kubectl", "create", "quota", "pods", "--hard=pods=12")
    run(*UPGRADE, chart, input=release.format_values(values))
    wait_until("too many edges", lambda: count_edges()["fra"] > 2, pause=1)
    with expect_no_gap("edge-iad"):
        expect_failure("Upgrade from chart 0.3.0", *UPGRADE, CHART, input=release.format_values(values))
        release.run_manual("Replace the selectors of chart 0.3.0", values, block=1)
        run("kubectl", "delete", "quota", "pods")
        release.run_manual("Replace the selectors of chart 0.3.0", values)
        release.wait_for_pods()
    assert count_edges() == {"fra": 2, "iad": 2}
    labels = [pod["metadata"]["labels"] for pod in list_objects("pods", EDGES)]
    assert {one["topology.kubernetes.io/region"] for one in labels} == {"eu-central-1"}, labels
    # `helm upgrade --reuse-values` also reuses the old defaults, which lack all newer keys.
    reused = shutil.copytree(CHART, HOME / "reused")
    shutil.copy(chart / "values.yaml", reused)
    run(*UPGRADE, reused, input=release.format_values(values))
    assert {one["metadata"]["generation"] for one in list_objects("deployments", EDGES)} == {1}


def check_volumes():
    def list_volumes():
        return {one["metadata"]["name"]: one["spec"]["volumeName"] for one in list_objects("pvc", EDGES)}

    values = release.require_release() | {"edge": {"storage": "13Gi"}}
    with Traffic() as traffic:
        release.run_manual("Move edges to volumes", values)
        release.wait_for_pods()
        volumes = list_volumes()
        assert len(volumes) == 4, volumes
        run("kubectl", "delete", "statefulsets", EDGES, "--cascade=orphan")
        values["edge"] = {"storage": "15Gi", "config": "cores = 1"}
        release.upgrade(values)
        release.wait_for_pods()
        assert list_volumes() == volumes
        values["edge"]["replicas"] = 1
        release.upgrade(values)
        wait_until("fewer volumes", lambda: len(list_volumes()) == 2, pause=3)
    assert traffic.refetched_share <= 0.1
    release.delete_objects("pods", "--field-selector=metadata.name=edge-fra-1")
    release.wait_for_health()
    assert "detail=disk" in traffic.client.fetch("/page/99").getheader("cache-status")
