"""The chart in a real Kubernetes control plane, with the commands of the manual for its migrations."""

import json
import os
import re
import shutil
import subprocess
from collections import Counter
from contextlib import ExitStack, contextmanager
from pathlib import Path

import yaml
from cluster import Kubelet, create_nodes, start_servers
from commands import attempt, copy_scripts, expect_failure, run
from manifests import APPLICATION, EXTENDED, RELEASED
from support import free_port, wait_until

UPGRADE = ["helm", "upgrade", "--install", "meridian", "--timeout=3m", "--values", "-"]
INSTALL = [*UPGRADE, "deploy/helm", "--wait"]
APPLY = ["kubectl", "apply", "--warnings-as-errors", "--filename", "-"]
EDGES = "--selector=app.kubernetes.io/component=edge"
# The nodes of iad have the region's name as their label, and those of fra do not.
REGIONS = APPLICATION | {"regions": [
    {"name": "fra", "nodeSelector": {"topology.kubernetes.io/region": "eu-central-1", "pool": "edge"}},
    {"name": "iad", "service": {"type": "ClusterIP"}},
]}


def list_objects(kinds, *options):
    return json.loads(run("kubectl", "get", kinds, "--output=json", *options))["items"]


def list_pods(*options):
    return [pod for pod in list_objects("pods", *options) if "deletionTimestamp" not in pod["metadata"]]


def count_edges():
    """By the region in their environment, which no label changes."""
    variables = (one for pod in list_pods(EDGES) for one in pod["spec"]["containers"][0]["env"])
    return Counter(one["value"] for one in variables if one["name"] == "REGION")


def has_exact_edges():
    """Waits until the Deployments have their pods, or more pods exist than they ask for."""
    def is_settled():
        ready = [one["status"].get("readyReplicas") for one in list_objects("deployments", EDGES)]
        return ready == [2, 2] or count_edges().total() > 4

    wait_until("the edges", is_settled)
    return count_edges() == {"fra": 2, "iad": 2}


def uninstall():
    run("helm", "uninstall", "meridian")
    run("kubectl", "delete", "pods,persistentvolumeclaims", "--all")


def run_manual(folder, heading, values, block=0):
    section = Path("deploy/manual/start/kubernetes.md").read_text().split(f"\n## {heading}\n")[1]
    (folder / "values.yaml").write_text(json.dumps(values))
    run("bash", "-euo", "pipefail", "-c", re.findall(r"(?s)```sh\n(.*?)```", section)[block], cwd=folder)


@contextmanager
def expect_no_gap(kubelet, name):
    kubelet.counts.clear()
    kubelet.watched = name
    yield
    seen = len(kubelet.counts)
    wait_until("a last count", lambda: len(kubelet.counts) > seen + 1)
    kubelet.watched = None
    assert min(kubelet.counts) >= 2, kubelet.counts


def check_adoption(folder, kubelet):
    for name in ["cluster", "control", "edge-fra", "front", "origin"]:
        manifest = run("git", "show", f"6eb5281c:deploy/kubernetes/{name}.yaml")
        run("kubectl", "apply", "--filename", "-", input=manifest)
    run("kubectl", "rollout", "status", "deployment/edge-fra", "--timeout=3m")
    kinds = "deployments,statefulsets,services,networkpolicies,poddisruptionbudgets"
    before = {one["metadata"]["uid"] for one in list_objects(kinds)}
    before -= {one["metadata"]["uid"] for one in list_objects("deployments", EDGES)}
    with expect_no_gap(kubelet, "edge-fra"):
        run_manual(folder, "Move from the manifests", RELEASED)
        wait_until("only new edges", lambda: len(list_pods(EDGES)) == 2)
    assert before < {one["metadata"]["uid"] for one in list_objects(kinds)}
    for one in list_objects("services,networkpolicies,poddisruptionbudgets"):
        assert "topology.kubernetes.io" not in json.dumps(one["spec"]), one
    for workload in list_objects("deployments,statefulsets"):
        [container] = workload["spec"]["template"]["spec"]["containers"]
        assert {"config", "credentials"} <= {mount["name"] for mount in container["volumeMounts"]}, container
    run(*INSTALL, input=json.dumps(APPLICATION))
    uninstall()
    assert list_objects(kinds) == []
    print(f"the chart adopts {len(before)} objects of the released manifests, and replaces their edges")


def check_old_label(folder):
    chart = shutil.copytree("deploy/helm", folder / "broken")
    template = chart / "templates/_pod.tpl"
    template.write_text(template.read_text().replace("meridian/region:", "topology.kubernetes.io/region:"))
    run(*UPGRADE, chart, input=json.dumps(REGIONS))
    assert not has_exact_edges(), "the test does not catch the old label"
    uninstall()
    print("with the old label, edges multiply")


def check_migration(folder, kubelet):
    run("git", "archive", f"--output={folder}/released.tar", "00dd6080:deploy/helm")
    shutil.unpack_archive(folder / "released.tar", folder / "released")
    run(*UPGRADE, folder / "released", input=json.dumps(REGIONS))
    assert not has_exact_edges()
    run("kubectl", "rollout", "status", "deployment/edge-iad", "--timeout=3m")
    with expect_no_gap(kubelet, "edge-iad"):
        expect_failure("Upgrade from chart 0.3.0", *INSTALL, input=json.dumps(REGIONS))
        run_manual(folder, "Upgrade from chart 0.3.0", REGIONS, block=1)
        run_manual(folder, "Upgrade from chart 0.3.0", REGIONS)
        wait_until("only new edges", lambda: count_edges().total() == 4)
    assert has_exact_edges()
    labels = [pod["metadata"]["labels"] for pod in list_pods("--selector=meridian/region=fra")]
    assert [one["topology.kubernetes.io/region"] for one in labels] == ["eu-central-1"] * 2, labels
    # `helm upgrade --reuse-values` also reuses the old defaults, which lack all newer keys.
    chart = shutil.copytree("deploy/helm", folder / "reused")
    shutil.copy(folder / "released/values.yaml", chart)
    run(*UPGRADE, chart, input=json.dumps(REGIONS))
    assert {one["metadata"]["generation"] for one in list_objects("deployments", EDGES)} == {1}
    print("the released chart migrates without a gap, and each region has exactly its edges")


def check_admission():
    pod = list_pods(EDGES)[0]
    pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "root"}, "spec": pod["spec"]}
    pod["spec"]["securityContext"] = {}
    expect_failure("violates PodSecurity", *APPLY, input=json.dumps(pod))
    before = list_objects("configmaps", "--field-selector=metadata.name=meridian")
    expect_failure("meridian-check", *INSTALL, input=json.dumps(REGIONS | {"edge": {"config": "[cache]\nsize = 1"}}))
    assert before == list_objects("configmaps", "--field-selector=metadata.name=meridian")
    print("the pods meet the restricted Pod Security Standard, and a failed check changes nothing")


def check_volumes(folder, kubelet):
    def list_volumes():
        return {one["metadata"]["name"]: one["spec"]["volumeName"] for one in list_objects("pvc", EDGES)}

    values = REGIONS | {"edge": {"storage": "13Gi"}}
    with expect_no_gap(kubelet, "edge-iad"):
        run_manual(folder, "Disk cache", values)
        wait_until("only new edges", lambda: count_edges().total() == 4)
    volumes = list_volumes()
    assert len(volumes) == 4, volumes
    before = {pod["metadata"]["name"]: pod["metadata"]["uid"] for pod in list_pods(EDGES)}
    values["edge"]["config"] = "cores = 1"
    run(*INSTALL, input=json.dumps(values))
    after = {pod["metadata"]["name"]: pod["metadata"]["uid"] for pod in list_pods(EDGES)}
    assert before.keys() == after.keys() and not before.items() & after.items(), (before, after)
    assert list_volumes() == volumes
    run("kubectl", "delete", "statefulsets", EDGES, "--cascade=orphan")
    values["edge"]["storage"] = "15Gi"
    run(*INSTALL, input=json.dumps(values))
    assert list_volumes() == volumes
    values["edge"]["replicas"] = 1
    run(*INSTALL, input=json.dumps(values))
    wait_until("fewer volumes", lambda: len(list_volumes()) == 2)
    uninstall()
    print("edges move to volumes without a gap, and keep their names and volumes in a rollout")


def check_placement():
    # Without the operator's schemas: the API server only has to know the kinds.
    for kind in ["ServiceMonitor", "PrometheusRule"]:
        schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
        run(*APPLY, input=json.dumps({
            "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
            "metadata": {"name": f"{kind.lower()}s.monitoring.coreos.com"},
            "spec": {"group": "monitoring.coreos.com", "scope": "Namespaced",
                     "names": {"kind": kind, "plural": f"{kind.lower()}s"},
                     "versions": [{"name": "v1", "served": True, "storage": True, "schema": schema}]},
        }))
    run("kubectl", "wait", "crd", "--all", "--for=condition=Established")
    run("kubectl", "create", "priorityclass", "cdn", "--value=1000")
    spread = [{"topologyKey": "topology.kubernetes.io/region", "whenUnsatisfiable": "DoNotSchedule"}]
    terms = [{"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": ["eu-2"]}]}]
    affinity = {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": terms}}}
    run(*INSTALL, input=json.dumps(EXTENDED | {
        "control": {"nodeSelector": {"pool": "system"}, "topologySpreadConstraints": spread},
        "front": EXTENDED["front"] | {"affinity": affinity, "priorityClassName": "cdn"},
    }))
    nodes = sorted(pod["spec"]["nodeName"] for pod in list_pods("--selector=app.kubernetes.io/component=control"))
    assert nodes == ["eu-2", "fra-2", "iad-2"], nodes
    [front] = list_pods("--selector=app.kubernetes.io/component=front")
    assert (front["spec"]["nodeName"], front["spec"]["priority"]) == ("eu-2", 1000), front
    print("the chart installs with all optional objects, and replicas and front doors run where they should")


def translate_monitor(discovery):
    """The jobs that the Prometheus Operator makes of the ServiceMonitor, as far as the chart uses it."""
    [monitor] = list_objects("servicemonitors")
    selector = ",".join(f"{key}={value}" for key, value in monitor["spec"]["selector"]["matchLabels"].items())
    [service] = list_objects("services", f"--selector={selector}")
    for endpoint in monitor["spec"]["endpoints"]:
        credentials = endpoint["authorization"]["credentials"]
        [secret] = list_objects("secrets", f"--field-selector=metadata.name={credentials['name']}")
        assert credentials["key"] == "read-token" and "read-token" in secret["data"], credentials
        kept = {"__meta_kubernetes_service_name": service["metadata"]["name"],
                "__meta_kubernetes_endpoint_port_name": endpoint["port"]}
        yield {
            "job_name": endpoint["port"],
            "kubernetes_sd_configs": [{"role": "endpoints", "namespaces": discovery["namespaces"]}],
            "relabel_configs": [{"source_labels": [key], "regex": kept[key], "action": "keep"} for key in kept] + [
                {key.replace("Label", "_label"): value for key, value in one.items()} for one in endpoint["relabelings"]
            ],
        }


def check_discovery(folder, config):
    address = f"127.0.0.1:{free_port()}"
    for job in config["scrape_configs"]:
        job["kubernetes_sd_configs"][0]["kubeconfig_file"] = os.environ["KUBECONFIG"]
        job["relabel_configs"].append({"target_label": "__address__", "replacement": address})  # the pods do not exist
    (folder / "prometheus.yml").write_text(json.dumps(config))
    # Debian's build has no Kubernetes discovery.
    command = [f"{os.environ['TOOLS']}/kubernetes/bin/prometheus", f"--web.listen-address={address}"]
    query = ["curl", "-s", f"http://{address}/api/v1/targets?state=active"]
    with ExitStack() as stack:
        stack.callback(stack.enter_context(subprocess.Popen([*command, "--log.level=error"], cwd=folder)).kill)
        wait_until("seven targets", lambda: attempt(*query).stdout.count("scrapeUrl") >= 7)
        targets = json.loads(run(*query))["data"]["activeTargets"]
    assert {one["labels"]["job"] for one in targets} == {"meridian"}, targets
    assert {one["labels"]["instance"] for one in targets} < {pod["metadata"]["name"] for pod in list_pods()}, targets
    found = Counter((one["labels"]["role"], one["labels"].get("region"), one["discoveredLabels"]["__address__"][-4:])
                    for one in targets)
    assert found == {("control", None, "8080"): 3, ("edge", "fra", "9080"): 2, ("edge", "syd", "9080"): 1,
                     ("front", None, "9080"): 1}, found


with copy_scripts() as folder, ExitStack() as stack:
    # The manual's commands run in `folder`.
    (folder / "deploy").mkdir()
    (folder / "prepare").rename(folder / "deploy/prepare")
    (folder / "deploy/helm").symlink_to(Path("deploy/helm").resolve())
    api = start_servers(stack, folder)
    create_nodes(api)
    kubelet = Kubelet(stack, api)
    check_adoption(folder, kubelet)
    check_old_label(folder)
    check_migration(folder, kubelet)
    check_admission()
    check_volumes(folder, kubelet)
    check_placement()
    config = yaml.safe_load(Path("deploy/monitoring/prometheus-kubernetes.yml").read_text())
    check_discovery(folder, config)
    jobs = list(translate_monitor(config["scrape_configs"][0]["kubernetes_sd_configs"][0]))
    check_discovery(folder, {"scrape_configs": jobs})
    print("Prometheus discovers each node once, by its own job and by the ServiceMonitor")
