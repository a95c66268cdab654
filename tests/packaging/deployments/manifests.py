"""Renders the chart with the values that the suites share."""

import json
from pathlib import Path
from tempfile import TemporaryDirectory

import yaml
from commands import MERIDIAN, attempt, run

TEMPLATE = ["helm", "template", "meridian", "deploy/helm", "--kube-version", "1.31.0", "--values", "-"]
ORIGIN = "http://web.shop.svc:8000"
APPLICATION = {
    "origin": {"url": ORIGIN, "hosts": ["shop.example"], "preset": "django"},
    "regions": [{"name": "fra"}, {"name": "syd", "replicas": 1, "nodeSelector": {}, "service": {}}],
    "tls": {"secrets": ["shop-tls"]},
    # As saved on Windows, and with the name of a rule but none of the site.
    "sites": {"blog": f'\ufeffhosts = ["blog.example"]\r\norigin = "{ORIGIN}"\r\n[[rule]]\r\nname = "all"\r\n'
                      'respond = { status = 200, body = "{{ first }}" }\r\n'},
    "networkPolicy": {"origins": [{"ports": [{"port": 443}]}]},
    "front": {"replicas": 1, "config": 'site_timeout = "4m"\n[log]\nlevel = "info"'},
}
# The built-in origin, and a front door that redirects.
RELEASED = {
    "origin": {"builtin": True},
    "front": {"mode": "redirect"},
    "control": {"wideArea": False},
    "regions": [{"name": "fra", "url": "http://fra.cdn.example"}],
}
JOINED = {"join": {"url": "https://10.0.0.1:8082"}, "regions": [{"name": "fra"}]}
EDGE_CONFIG = """cores = ${CORES}
require_read_token = false
[cache]
max_body = "1MiB"
last_resort = 0.0
[shield]
catch_up = "${CATCH_UP:-50ms}"
[tls]
min_version = "1.3"
[[token]]
name = "auditor"
scopes = ["read"]
file = "/run/secrets/edge-token"
"""
# Every optional object, and a `config` that changes the chart's tables.
EXTENDED = APPLICATION | {
    "edge": {"storage": "13Gi", "config": EDGE_CONFIG, "env": [{"name": "CORES", "value": "1"}]},
    "front": {"replicas": 1, "config": '[limits]\nlame_duck = "${LAME_DUCK}"',
              "env": [{"name": "CORES", "value": "2"}, {"name": "LAME_DUCK", "value": "3s"}]},
    "control": {"config": '[health]\nedge_expiry = "10m"'},
    "ingress": {"enabled": True, "className": "traefik", "trustedProxies": ["172.29.51.1/32"],
                "annotations": {"team": "shop"}, "tls": [{"hosts": ["shop.example"], "secretName": "shop-tls"}]},
    "serviceMonitor": {"enabled": True, "labels": {"release": "prometheus"}},
    "prometheusRule": {"enabled": True, "labels": {"release": "prometheus"}},
}


def render(values):
    """The objects by kind and name."""
    objects = filter(None, yaml.load_all(run(*TEMPLATE, input=json.dumps(values)), yaml.CSafeLoader))
    return {(one["kind"], one["metadata"]["name"]): one for one in objects}


def resolve_environment(container, name, address):
    fields, environment = {"metadata.name": name, "status.podIP": address, "status.hostIP": address}, {}
    for variable in container["env"]:
        match variable:
            case {"valueFrom": {"fieldRef": field}}:
                value = fields.get(field["fieldPath"], "")  # a Job lacks the labels of a StatefulSet
            case {"value": value}:
                for earlier, replacement in environment.items():
                    value = value.replace(f"$({earlier})", replacement)
        environment[variable["name"]] = value
    return environment


def run_check(container, files):
    """Runs the container of the check Job."""
    with TemporaryDirectory() as folder:
        for name, text in files.items():
            Path(folder, name).write_text(text)
        arguments = [word.replace("/etc/meridian", folder) for word in container["args"]]
        return attempt(MERIDIAN, *arguments, env=resolve_environment(container, "check", "192.0.2.1"))
