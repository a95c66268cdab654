"""The chart with all optional objects, and its placement of pods."""

import json
from collections import Counter
from pathlib import Path
from urllib.request import urlopen

import release
import yaml
from cluster import HOME, IMAGES, KUBECONFIG, NODE, create_objects, list_objects, start_server, stop_server, write_file
from commands import expect_failure, run
from manifests import EXTENDED
from support import wait_until
from traffic import Client

import origin


def create_monitoring_kinds():
    # Without the operator's schemas: the API server only has to know the kinds.
    for kind in ["ServiceMonitor", "PrometheusRule"]:
        schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
        create_objects({
            "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
            "metadata": {"name": f"{kind.lower()}s.monitoring.coreos.com"},
            "spec": {"group": "monitoring.coreos.com", "scope": "Namespaced",
                     "names": {"kind": kind, "plural": f"{kind.lower()}s"},
                     "versions": [{"name": "v1", "served": True, "storage": True, "schema": schema}]},
        })
    run("kubectl", "wait", "crd", "--all", "--for=condition=Established")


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
            "job_name": endpoint["tlsConfig"]["serverName"],
            "scheme": endpoint["scheme"],
            "tls_config": {"server_name": endpoint["tlsConfig"]["serverName"]},
            "kubernetes_sd_configs": [{"role": "endpoints", "namespaces": discovery["namespaces"]}],
            "relabel_configs": [{"source_labels": [key], "regex": kept[key], "action": "keep"} for key in kept] + [
                {key.replace("Label", "_label"): value for key, value in one.items()} for one in endpoint["relabelings"]
            ],
        }


def list_targets():
    targets = json.load(urlopen("http://127.0.0.1:9090/api/v1/targets?state=active"))["data"]["activeTargets"]
    return targets if sum(one["health"] == "up" for one in targets) >= 7 else None


def check_scrapes(jobs):
    for job in jobs:
        job["kubernetes_sd_configs"][0]["kubeconfig_file"] = str(KUBECONFIG)
        job["authorization"] = {"credentials_file": f"{HOME}/deploy/.meridian/read-token"}
        job["tls_config"]["ca_file"] = f"{HOME}/deploy/.meridian/identity/ca.pem"
    write_file("prometheus.yml", {"global": {"scrape_interval": "5s"}, "scrape_configs": jobs})
    start_server("prometheus")
    targets = wait_until("seven targets", list_targets, pause=1, tolerate=OSError)
    stop_server("prometheus")
    pods = {pod["metadata"]["name"] for pod in list_objects("pods")}
    assert {one["labels"]["job"] for one in targets} == {"meridian"}, targets
    assert {one["labels"]["instance"] for one in targets} < pods, targets
    found = Counter((one["labels"]["role"], one["labels"].get("region"), one["discoveredLabels"]["__address__"][-4:])
                    for one in targets)
    assert found == {("control", None, "8080"): 3, ("edge", "fra", "9080"): 2, ("edge", "syd", "9080"): 1,
                     ("front", None, "9080"): 1}, found


def check_placement():
    """The further nodes are only objects for the scheduler, so the pods do not start."""
    def find_nodes(role):
        pods = list_objects("pods", f"--selector=app.kubernetes.io/component={role}")
        return sorted(pod["spec"].get("nodeName", "") for pod in pods)

    release.create_namespace()
    nodes = {"eu-1": "edge", "eu-2": "system", "fra-1": "edge", "fra-2": "system", "iad-2": "system"}
    for name, pool in nodes.items():
        labels = {"kubernetes.io/hostname": name, "topology.kubernetes.io/region": name[:-2], "pool": pool}
        create_objects({"apiVersion": "v1", "kind": "Node", "metadata": {"name": name, "labels": labels},
                        "spec": {"taints": [{"key": "no-kubelet", "effect": "NoSchedule"}]},
                        "status": {"capacity": {"cpu": 4, "memory": "64Gi", "pods": 110}}})
    run("kubectl", "create", "priorityclass", "cdn", "--value=1000")
    spread = [{"topologyKey": "topology.kubernetes.io/region", "whenUnsatisfiable": "DoNotSchedule"}]
    terms = [{"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": ["eu-2"]}]}]
    affinity = {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": terms}}}
    anywhere = {"tolerations": [{"operator": "Exists"}]}
    try:
        run(*release.UPGRADE, release.CHART, input=release.format_values(release.VALUES | {
            "control": anywhere | {"nodeSelector": {"pool": "system"}, "topologySpreadConstraints": spread},
            "front": anywhere | {"affinity": affinity, "priorityClassName": "cdn"},
        }))
        wait_until("the replicas' nodes", lambda: find_nodes("control") == ["eu-2", "fra-2", "iad-2"], pause=1)
        wait_until("the front doors' node", lambda: find_nodes("front") == ["eu-2"] * 2, pause=1)
        assert list_objects("pods", "--selector=app.kubernetes.io/component=front")[0]["spec"]["priority"] == 1000
    finally:
        run("kubectl", "delete", "nodes", *nodes)
        run("kubectl", "delete", "pods", "--field-selector=spec.nodeName!=node1", "--force")


def check_options():
    create_monitoring_kinds()
    release.install(release.merge_values(EXTENDED, {
        "image": IMAGES[0], "ingress": {"trustedProxies": [f"{NODE}/32"]},
        "regions": [region | {"nodeSelector": {}} for region in EXTENDED["regions"]],
    }))
    release.wait_for_health()
    expect_failure("violates PodSecurity", "kubectl", "run", "root", f"--image={IMAGES[0]}")
    assert Client("edge-syd").fetch("/").status == 200
    assert Client().fetch("/", 80, {"Host": "blog.example"}).body == b"{{ first }}"
    # As from an Ingress controller that ends TLS.
    assert Client().fetch("/a", 80, {"X-Forwarded-Proto": "https", "X-Forwarded-For": "203.0.113.9"}).status == 200
    assert origin.last_headers["/a"]["x-forwarded-for"].startswith("203.0.113.9")
    jobs = yaml.safe_load(Path("deploy/monitoring/prometheus-kubernetes.yml").read_text())["scrape_configs"]
    check_scrapes(jobs)
    check_scrapes(list(translate_monitor(jobs[0]["kubernetes_sd_configs"][0])))
    check_placement()
