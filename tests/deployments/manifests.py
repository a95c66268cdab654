"""Renders the chart with the values that the suites share."""

import json

import yaml
from commands import run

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
# What the manifests of earlier releases deployed.
RELEASED = {
    "origin": {"builtin": True},
    "front": {"mode": "redirect"},
    "control": {"wideArea": False},
    "regions": [{"name": "fra", "url": "http://fra.cdn.example"}],
}


def render(values):
    """The objects by kind and name."""
    objects = filter(None, yaml.safe_load_all(run(*TEMPLATE, input=json.dumps(values))))
    return {(one["kind"], one["metadata"]["name"]): one for one in objects}


def resolve_environment(container, name, address, secrets):
    fields, environment = {"metadata.name": name, "status.podIP": address}, {}
    for variable in container["env"]:
        match variable:
            case {"valueFrom": {"fieldRef": field}}:
                value = fields[field["fieldPath"]]
            case {"valueFrom": {"secretKeyRef": source}}:
                value = secrets[source["name"]][source["key"]]
            case {"value": value}:
                for earlier, replacement in environment.items():
                    value = value.replace(f"$({earlier})", replacement)
        environment[variable["name"]] = value
    return environment
