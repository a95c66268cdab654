"""The chart without a cluster."""

import json
import re
from pathlib import Path
from tempfile import TemporaryDirectory

from commands import MERIDIAN, attempt, expect_failure, run
from manifests import APPLICATION, RELEASED, TEMPLATE, render, resolve_environment

REJECTED = [
    ({}, "set origin.url"),
    (RELEASED | {"regoins": []}, "regoins"),
    ({"origin": {"url": "web:8000"}}, "url"),
    ({"origin": {"url": "https://shop.example"}}, "networkPolicy.origins"),
    ({"origin": {"url": "http://192.0.2.1", "builtin": True}}, "not both"),
    (RELEASED | {"regions": [{"name": "fra"}]}, "needs a url"),
    (RELEASED | {"front": {}}, "needs front.mode"),
    (APPLICATION | {"regions": [{"name": "fra"}] * 2}, "twice"),
    (APPLICATION | {"sites": {"default": ""}}, "conflicts"),
    (APPLICATION | {"sites": {"blog": "o\0r\0"}}, "UTF-8"),
    (APPLICATION | {"sites": {"blog": 'certificate = "acme"'}}, "tls.secrets"),
]
# A workload of the chart, or NAMESPACE/ for another pod.
ALLOWED = """control>control:7080 control>edge-fra:9080 edge-fra>control:8080 front>control:8080 front>edge-fra:8080
    console>control:8080 console>edge-fra:9080 edge-fra>shop/:8000 edge-fra>other/:443 edge-fra>kube-system/:53
    monitoring/>edge-fra:9080 monitoring/>front:9080 monitoring/>control:8080 other/>front:8443 other/>edge-syd:8443
    meridian/>other/:80"""
DENIED = """edge-fra>control:7080 edge-fra>other/:8000 edge-fra>edge-syd:9080 front>shop/:8000 monitoring/>control:7080
    other/>control:8080 other/>edge-fra:8080 other/>edge-syd:9080 other/>front:9080 meridian/>console:8080"""


def run_check_job(objects):
    [container] = objects["Job", "meridian-check"]["spec"]["template"]["spec"]["containers"]
    files = objects["ConfigMap", "meridian-check"]["data"]
    assert files == objects["ConfigMap", "meridian"]["data"]
    with TemporaryDirectory() as folder:
        for name, text in files.items():
            Path(folder, name).write_text(text)
        arguments = [word.replace("/etc/meridian", folder) for word in container["args"]]
        return attempt(MERIDIAN, *arguments, env=resolve_environment(container, "check", "192.0.2.1", {}))


def matches(selector, labels):
    return selector.get("matchLabels", {}).items() <= labels.items() and all(
        labels.get(one["key"]) in one["values"] for one in selector.get("matchExpressions", [])
    )


def is_allowed(objects, flow):
    """A model of the NetworkPolicy features that the chart uses."""
    source, target, port = re.split("[>:]", flow)

    def find_labels(pod):
        workload = objects.get(("Deployment", pod)) or objects.get(("StatefulSet", pod))
        return {} if pod.endswith("/") else workload["spec"]["template"]["metadata"]["labels"]

    def selects(peer, pod):
        namespace = pod[:-1] if pod.endswith("/") else "meridian"
        if "namespaceSelector" in peer:
            return matches(peer["namespaceSelector"], {"kubernetes.io/metadata.name": namespace})
        return namespace == "meridian" and matches(peer["podSelector"], find_labels(pod))

    def permits(pod, direction, key, other):
        policies = [one["spec"] for (kind, _), one in objects.items() if kind == "NetworkPolicy"]
        policies = [one for one in policies if direction in one["policyTypes"] and selects(one, pod)]
        return not policies or any(
            (not rule.get(key) or any(selects(peer, other) for peer in rule[key]))
            and (not rule.get("ports") or any(one["port"] == int(port) for one in rule["ports"]))
            for policy in policies for rule in policy.get(direction.lower(), [])
        )

    return permits(source, "Egress", "to", target) and permits(target, "Ingress", "from", source)


version = re.search(r'(?m)^version = "(.*)"', Path("Cargo.toml").read_text())[1]
assert f"\nversion: {version}\n" in Path("deploy/helm/Chart.yaml").read_text(), "update the version in Chart.yaml"
for values in [APPLICATION, RELEASED]:
    run("helm", "lint", "--strict", "deploy/helm", "--values", "-", input=json.dumps(values))
    objects = render(values)
    result = run_check_job(objects)
    assert result.returncode == 0 and "warning" not in result.stdout + result.stderr, result
    for spec in (one["spec"] for (kind, _), one in objects.items() if kind == "Service"):
        assert spec.get("type") != "LoadBalancer" or spec["externalTrafficPolicy"] == "Local", spec
result = run_check_job(render(APPLICATION | {"sites": {"blog": 'origin = "http://blog"\nhots = []'}}))
assert result.returncode != 0 and "hots" in result.stdout + result.stderr, result
for values, message in REJECTED:
    expect_failure(message, *TEMPLATE, input=json.dumps(values))
print(f"the chart passes helm lint and meridian check, and rejects {len(REJECTED) + 1} mistakes")

objects = render(APPLICATION)
for flow in ALLOWED.split() + DENIED.split():
    assert is_allowed(objects, flow) == (flow in ALLOWED.split()), flow
objects = render(RELEASED | {"networkPolicy": {"prometheus": []}})
assert is_allowed(objects, "edge-fra>origin:8080") and not is_allowed(objects, "monitoring/>control:8080")
rules = render({"origin": {"url": "https://192.0.2.7/shop"}})["NetworkPolicy", "edge-fra"]["spec"]["egress"]
assert {"to": [{"ipBlock": {"cidr": "192.0.2.7/32"}}], "ports": [{"port": 443}]} in rules, rules
print("the network policies allow Prometheus and the origin, and deny other pods")
