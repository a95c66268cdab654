"""An application in pods is deployed and purged, while its old pod still answers on the edges' connections."""

import json
from collections import Counter

import release
from cluster import IMAGES, create_objects, list_objects
from commands import run
from release import CONSOLE, CONTROL, REGIONS, VALUES
from support import TIME_SCALE
from traffic import Client

SHOP = "--namespace=shop"
PAGES = [f"{number}.txt" for number in range(20)]
CONFIG = """name = "app"
region = "fra"
listen = "0.0.0.0:8000"
admin = "127.0.0.1:8001"
content.folder = "/site"
rule = [{ path = "/*", cache_control = "max-age=86400" }]
"""


def describe_pod(version):
    container = {
        "name": "app", "image": IMAGES[0], "command": ["/meridian", "origin", "--config=/config/origin.toml"],
        "volumeMounts": [{"name": name, "mountPath": f"/{name}"} for name in ["site", "config"]],
        "readinessProbe": {"tcpSocket": {"port": 8000}, "periodSeconds": 1},
        "lifecycle": {"preStop": {"sleep": {"seconds": 60 * TIME_SCALE}}},
    }
    maps = {"site": version, "config": "app"}
    volumes = [{"name": name, "configMap": {"name": source}} for name, source in maps.items()]
    spec = {"containers": [container], "volumes": volumes, "terminationGracePeriodSeconds": 90 * TIME_SCALE}
    return {"metadata": {"labels": {"app": "app"}}, "spec": spec}


def create_application():
    def describe(kind, name, version="v1", **rest):
        return {"apiVersion": version, "kind": kind, "metadata": {"name": name, "namespace": "shop"}, **rest}

    pods = {"selector": {"matchLabels": {"app": "app"}}, "template": describe_pod("old")}
    create_objects(
        describe("ConfigMap", "app", data={"origin.toml": CONFIG}),
        *(describe("ConfigMap", version, data=dict.fromkeys(PAGES, version)) for version in ["old", "new"]),
        describe("Service", "app", spec={"selector": {"app": "app"}, "ports": [{"port": 8000}]}),
        describe("Deployment", "app", "apps/v1", spec=pods),
    )
    run("kubectl", "rollout", "status", "deployment/app", SHOP)


def count_versions(client):
    targets = [f"/{page}?meridian-from={region}" for page in PAGES for region in REGIONS]
    return Counter(client.fetch(target).body.decode() for target in targets)


def check_deployment():
    create_application()
    release.install(VALUES | {"origin": VALUES["origin"] | {"url": "http://app.shop.svc:8000"}})
    release.wait_for_health()
    client = Client()
    assert set(count_versions(client)) == {"old"}

    patch = json.dumps({"spec": {"template": describe_pod("new")}})
    run("kubectl", "patch", "deployment/app", SHOP, f"--patch={patch}")
    run("kubectl", "rollout", "status", "deployment/app", SHOP)
    run(*CONSOLE, "purge", "--all", "--wait=effective", CONTROL)
    print("at once:", dict(count_versions(client)))

    # The Service leads to the old pod for up to another second. What the edges cached then must not stay.
    release.wait_for_repeated_purge()
    versions = count_versions(client)
    print("after the repetition:", dict(versions))
    assert len(list_objects("pods", SHOP)) == 2, "the old pod must still run"
    assert set(versions) == {"new"}, versions
