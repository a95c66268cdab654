"""Which node runs with which file and environment, from compose files.

A line for each: what it is, its file in deploy/config, and NAME=VALUE as often as needed, with tabs between.
"""

import sys

import yaml


def tell(what, environment):
    file = environment.pop("MERIDIAN_CONFIG").rsplit("/", 1)[-1]
    print("\t".join([what, file, *(f"{name}={value}" for name, value in environment.items())]))


for path in sys.argv[1:]:
    with open(path, encoding="utf-8") as text:
        documents = [document for document in yaml.safe_load_all(text) if document]
    for document in documents:
        for name, service in document.get("services", {}).items():
            if "environment" in service:  # who holds a port for others has no file
                tell(f"{path} {name}", dict(service["environment"]))
