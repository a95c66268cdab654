"""The chart without a cluster."""

import json
import re
import tomllib
from pathlib import Path

import yaml
from commands import expect_failure, run
from manifests import APPLICATION, EXTENDED, JOINED, RELEASED, TEMPLATE, render, run_check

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
    (APPLICATION | {"edge": {"config": "[cache"}}, "edge.config: toml"),
    (APPLICATION | {"edge": {"config": 'disk.capacity = "1TiB"'}}, "edge.diskCacheGiB"),
    (APPLICATION | {"edge": {"replicas": "many"}}, "replicas"),
    (APPLICATION | {"edge": {"storage": "10Gi"}}, "at least 11Gi"),
    (APPLICATION | {"edge": {"storageClass": "fast"}}, "needs edge.storage"),
    (APPLICATION | {"edge": {"env": [{"name": "REGION", "value": "iad"}]}}, "remove REGION"),
    (APPLICATION | {"ingress": {"enabled": True}}, "ingress.trustedProxies"),
    (RELEASED | {"ingress": {"enabled": True}}, "ingress.hosts"),
    (APPLICATION | {"front": {"storage": "", "storageClass": "fast"}}, "needs front.storage"),
    (APPLICATION | {"join": {"address": "fra.example"}}, "needs join.url"),
    (JOINED | {"origin": {"builtin": True}}, "remove origin"),
    (JOINED | {"front": {"config": "cores = 1"}}, "only edges"),
    (JOINED | {"edge": {"replicas": 10}}, "at most 9"),
    (JOINED | {"edge": {"config": 'name = "fra-1"'}}, "remove name"),
    ({"join": JOINED["join"]}, "region of the token"),
]
# A workload of the chart, or NAMESPACE/ for another pod.
ALLOWED = """control>control:7080 control>edge-fra:9080 edge-fra>control:8080 front>control:8080 front>edge-fra:8080
    console>control:8080 console>edge-fra:9080 edge-fra>shop/:8000 edge-fra>other/:443 edge-fra>kube-system/:53
    monitoring/>edge-fra:9080 monitoring/>front:9080 monitoring/>control:8080 other/>front:8443 other/>edge-syd:8443
    meridian/>other/:80 edge-fra>edge-fra:8080 reload>control:8080 reload>edge-fra:9080 control>control:8080"""
DENIED = """edge-fra>control:7080 edge-fra>other/:8000 edge-fra>edge-syd:9080 front>shop/:8000 monitoring/>control:7080
    other/>control:8080 other/>edge-fra:8080 other/>edge-syd:9080 other/>front:9080 meridian/>console:8080"""


def run_check_job(objects):
    [container] = objects["Job", "meridian-check"]["spec"]["template"]["spec"]["containers"]
    return run_check(container, objects["ConfigMap", "meridian-check"]["data"])


def matches(selector, labels):
    return selector.get("matchLabels", {}).items() <= labels.items() and all(
        labels.get(one["key"]) in one["values"] for one in selector.get("matchExpressions", [])
    )


def is_allowed(objects, flow):
    """A model of the NetworkPolicy features that the chart uses."""
    source, target, port = re.split("[>:]", flow)

    def find_labels(pod):
        if pod == "reload":  # rendered only in an upgrade
            return find_labels("console") | {"app.kubernetes.io/component": pod}
        return {} if pod.endswith("/") else find_pod(objects, pod)["metadata"]["labels"]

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


def check_merge(objects):
    files = objects["ConfigMap", "meridian"]["data"]
    edge = tomllib.loads(files["edge.toml"].replace("${CORES}", "7"))
    assert (edge["cores"], edge["require_read_token"], edge["region"]) == (7, False, "${REGION}"), edge
    assert edge["cache"] == {"capacity": "256MiB", "max_body": "1MiB", "last_resort": 0}, edge
    shield = {"secret_file": "/run/secrets/node-secret", "region_cache": True, "catch_up": "${CATCH_UP:-50ms}"}
    assert edge["shield"] == shield, edge
    assert edge["tls"] == {"listen": "0.0.0.0:8443", "public_port": 443, "min_version": "1.3"}, edge
    assert [token["name"] for token in edge["token"]] == ["auditor", "operator", "reader"], edge
    assert tomllib.loads(files["front.toml"])["limits"] == {"lame_duck": "${LAME_DUCK}", "drain_timeout": "5m"}
    assert tomllib.loads(files["control.toml"])["health"]["edge_expiry"] == "10m"


def find_pod(objects, name):
    return (objects.get(("Deployment", name)) or objects["StatefulSet", name])["spec"]["template"]


def find_requests(objects, name):
    return find_pod(objects, name)["spec"]["containers"][0]["resources"]["requests"]


def check_disks(application, extended):
    assert find_requests(application, "edge-fra") == {"cpu": "500m", "memory": "512Mi", "ephemeral-storage": "10Gi"}
    assert "ephemeral-storage" not in find_requests(application, "front") | find_requests(extended, "edge-fra")
    assert "data" not in [volume["name"] for volume in find_pod(extended, "edge-fra")["spec"]["volumes"]]
    for kind, wanted in [("requests", "1Gi"), ("limits", None)]:
        objects = render(APPLICATION | {"edge": {"resources": {kind: {"ephemeral-storage": "1Gi"}}}})
        assert find_requests(objects, "edge-fra").get("ephemeral-storage") == wanted, kind


def check_saved_state(application):
    """Each node that serves visitors has its state on a volume, which for a front door outlasts the pod."""
    files = application["ConfigMap", "meridian"]["data"]
    states = {"front": tomllib.loads(files["front.toml"]), "edge-fra": tomllib.loads(files["edge.toml"])["control"]}
    for name, table in states.items():
        mounts = find_pod(application, name)["spec"]["containers"][0]["volumeMounts"]
        assert {"name": "data", "mountPath": table["state"]} in mounts, name
    objects = render(APPLICATION | {"control": {"storageClass": "fast"}})
    [claim] = objects["StatefulSet", "front"]["spec"]["volumeClaimTemplates"]
    assert claim["spec"]["storageClassName"] == "fast", claim
    objects = render(APPLICATION | {"front": {"storage": None}})  # as after `helm upgrade --reuse-values`
    assert {"name": "data", "emptyDir": {}} in objects["Deployment", "front"]["spec"]["template"]["spec"]["volumes"]


def check_join():
    join = JOINED["join"] | {"address": "fra.example", "nodePorts": 31090}
    objects = render(JOINED | {"join": join, "networkPolicy": {"origins": [{"ports": [{"port": 443}]}]}})
    assert [key for key in objects if key[0] in ("Deployment", "StatefulSet")] == [("StatefulSet", "edge-fra")]
    assert "persistentVolumeClaimRetentionPolicy" not in objects["StatefulSet", "edge-fra"]["spec"]
    text = objects["ConfigMap", "meridian"]["data"]["edge.toml"]
    settings = tomllib.loads(text.replace("${NODE_ADDRESS}", "fra.example").replace("${POD_INDEX:-1}", "9"))
    assert "name" not in settings and settings["control"].keys() == {"state"}, settings
    http, admin = (port["nodePort"] for port in objects["Service", "edge-fra-9"]["spec"]["ports"])
    assert settings["public_url"] == f"http://fra.example:{http}", settings
    assert settings["admin_url"] == f"https://fra.example:{admin}", settings
    assert (http, admin) == (31099, 31109)
    for flow in ["other/>edge-fra:9080", "other/>edge-fra:8080", "edge-fra>other/:8082", "edge-fra>other/:443"]:
        assert is_allowed(objects, flow), flow
    assert not is_allowed(objects, "edge-fra>other/:8000") and is_allowed(render(JOINED), "edge-fra>other/:8000")


def check_replicas():
    regions = [{"name": "fra"}, {"name": "iad", "replicas": 0}]
    for kind, storage in [("Deployment", ""), ("StatefulSet", "13Gi")]:
        edge = {"replicas": "auto", "storage": storage}
        objects = render(APPLICATION | {"regions": regions, "edge": edge, "front": {"replicas": "auto"}})
        assert "replicas" not in objects[kind, "edge-fra"]["spec"] | objects["StatefulSet", "front"]["spec"]
        assert objects[kind, "edge-iad"]["spec"]["replicas"] == 0


def check_pod_settings():
    def describe(role):
        return {
            "priorityClassName": role, "tolerations": [{"key": role}], "affinity": {"nodeAffinity": {role: 1}},
            "podAnnotations": {"role": role}, "env": [{"name": "ROLE", "value": role}],
            "topologySpreadConstraints": [{"topologyKey": role, "maxSkew": 2}],
        } | ({"storage": "1Ti", "storageClass": "slow"} if role == "edge" else {"nodeSelector": {"pool": role}})

    values = {role: RELEASED.get(role, {}) | describe(role) for role in "edge front control origin console".split()}
    regions = [{"name": "fra", "url": "http://fra", "storageClass": "fast"}, {"name": "iad", "url": "http://iad"}]
    objects = render(values | {"regions": regions})
    for role, given in values.items():
        pod = find_pod(objects, role.replace("edge", "edge-fra"))
        for key in given.keys() & {"priorityClassName", "tolerations", "affinity", "nodeSelector"}:
            assert pod["spec"][key] == given[key], (role, key)
        assert pod["metadata"]["annotations"].keys() == {"role", "checksum/config"}, pod
        assert pod["spec"]["containers"][0]["env"][-1:] == given["env"], pod
        assert pod["spec"]["topologySpreadConstraints"] == [{
            "topologyKey": role, "maxSkew": 2, "whenUnsatisfiable": "ScheduleAnyway",
            "labelSelector": {"matchLabels": pod["metadata"]["labels"]},
        }], pod
    for region, wanted in [("fra", "fast"), ("iad", "slow")]:
        [claim] = objects["StatefulSet", f"edge-{region}"]["spec"]["volumeClaimTemplates"]
        assert (claim["spec"]["storageClassName"], claim["spec"]["resources"]["requests"]) == (
            wanted, {"storage": "1Ti"}), claim


def check_optional_objects(application, extended):
    assert not {"Ingress", "ServiceMonitor", "PrometheusRule"} & {kind for kind, _ in application}
    ingress = extended["Ingress", "front"]["spec"]
    assert (ingress["ingressClassName"], ingress["tls"]) == ("traefik", EXTENDED["ingress"]["tls"]), ingress
    [rule] = ingress["rules"]
    backend = rule["http"]["paths"][0]["backend"]["service"]
    ports = [port["name"] for port in extended["Service", backend["name"]]["spec"]["ports"]]
    assert rule["host"] == "shop.example" and backend["port"]["name"] in ports, rule
    front = tomllib.loads(extended["ConfigMap", "meridian"]["data"]["front.toml"])
    assert (front["trusted_proxies"], front["proxy_protocol"]) == (EXTENDED["ingress"]["trustedProxies"], "off")
    for role in ["control", "edge", "front"]:
        assert tomllib.loads(application["ConfigMap", "meridian"]["data"][f"{role}.toml"])["identity"]["strict"], role
    alerts = yaml.safe_load(Path("deploy/monitoring/alerts.yml").read_text())
    assert extended["PrometheusRule", "meridian"]["spec"] == alerts
    for kind in ["ServiceMonitor", "PrometheusRule"]:
        assert extended[kind, "meridian"]["metadata"]["labels"] == {"release": "prometheus"}
    # The API server overwrites these labels of a pod.
    for name in ["edge-fra", "front", "control", "console"]:
        assert "topology.kubernetes.io" not in str(find_pod(application, name)["metadata"]["labels"]), name


version = re.search(r'(?m)^version = "(.*)"', Path("Cargo.toml").read_text())[1]
assert f"\nversion: {version}\n" in Path("deploy/helm/Chart.yaml").read_text(), "update the version in Chart.yaml"
application, released, extended, joined = map(render, [APPLICATION, RELEASED, EXTENDED, JOINED])
for objects in [application, released, extended]:
    assert objects["ConfigMap", "meridian-check"]["data"] == objects["ConfigMap", "meridian"]["data"]
for values, objects in [(APPLICATION, application), (RELEASED, released), (EXTENDED, extended), (JOINED, joined)]:
    run("helm", "lint", "--strict", "deploy/helm", "--values", "-", input=json.dumps(values))
    result = run_check_job(objects)
    assert result.returncode == 0 and "warning" not in result.stdout + result.stderr, result
    for spec in (one["spec"] for (kind, _), one in objects.items() if kind == "Service"):
        assert spec.get("type") != "LoadBalancer" or spec["externalTrafficPolicy"] == "Local", spec
result = run_check_job(render(APPLICATION | {"sites": {"blog": 'origin = "http://blog"\nhots = []'}}))
assert result.returncode != 0 and "hots" in result.stdout + result.stderr, result
for values, message in REJECTED:
    expect_failure(message, *TEMPLATE, input=json.dumps(values))
print(f"the chart passes helm lint and meridian check, and rejects {len(REJECTED) + 1} mistakes")

check_merge(extended)
check_disks(application, extended)
check_saved_state(application)
check_join()
check_replicas()
check_pod_settings()
check_optional_objects(application, extended)
print("the chart merges `config`, and renders volumes, pod settings, the Ingress and the alerts")

for flow in ALLOWED.split() + DENIED.split():
    assert is_allowed(application, flow) == is_allowed(extended, flow) == (flow in ALLOWED.split()), flow
separate = render(APPLICATION | {"edge": {"regionCache": False}})
assert "region_cache" not in separate["ConfigMap", "meridian"]["data"]["edge.toml"]
absent = render(APPLICATION | {"edge": {"regionCache": None}})  # as after `helm upgrade --reuse-values`
assert absent == render(APPLICATION)
shielded = {"regionCache": False, "config": '[shield]\nnodes = ["iad"]\n[peers]\niad = "edge-iad:80"'}
objects = render(RELEASED | {"networkPolicy": {"prometheus": []}, "edge": shielded})
assert is_allowed(objects, "edge-fra>edge-fra:8080") and not is_allowed(separate, "edge-fra>edge-fra:8080")
assert is_allowed(objects, "edge-fra>origin:8080") and not is_allowed(objects, "monitoring/>control:8080")
rules = render({"origin": {"url": "https://192.0.2.7/shop"}})["NetworkPolicy", "edge-fra"]["spec"]["egress"]
assert {"to": [{"ipBlock": {"cidr": "192.0.2.7/32"}}], "ports": [{"port": 443}]} in rules, rules
print("the network policies allow Prometheus and the origin, and deny other pods")
