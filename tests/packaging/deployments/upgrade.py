"""`docker compose up --detach` of deploy/app with a new image, under load, and the step for client locations."""

import json
import re
import shutil
import struct
from pathlib import Path

from machines import OUTSIDE, Host, create_network, install_image
from support import wait_until
from visitors import DOMAIN, Application, Visitors

GUIDE = Path("deploy/manual/start/multi-region.md").read_text()
NOTE = "all visitors go to iad"
SERVICES = ["control-1", "control-2", "control-3", "iad-1", "fra-1", "nrt-1", "front-1", "front-2"]


def install_files(host: Host) -> None:
    for script in ["prepare", "restart"]:
        shutil.copy(Path("deploy", script), host.directory)
    host.directory = shutil.copytree("deploy/app", host.directory / "app", ignore=shutil.ignore_patterns(".env"))
    (host.directory / ".env").write_text(f"ORIGIN=http://{OUTSIDE}:8000\nDOMAIN={DOMAIN}\nCERTIFICATE=local\n")
    # Its image would have to be pulled.
    override = {"services": {"prometheus": {"profiles": ["no"]}}}
    (host.directory / "compose.override.yaml").write_text(json.dumps(override))
    host.run("../prepare")


def encode_value(value: dict | list | str | float | tuple[int, int]) -> bytes:
    """A short value in MaxMind's format. An integer is given with its bits."""
    if isinstance(value, dict):
        return bytes([0xE0 | len(value)]) + b"".join(encode_value(part) for pair in value.items() for part in pair)
    if isinstance(value, list):
        return bytes([len(value), 4]) + b"".join(map(encode_value, value))
    if isinstance(value, str):
        return bytes([0x40 | len(value)]) + value.encode()
    if isinstance(value, float):
        return b"\x68" + struct.pack(">d", value)
    number, bits = value
    return {16: b"\xa1", 32: b"\xc1", 64: b"\x01\x02"}[bits] + bytes([number])


def build_database(latitude: float, longitude: float) -> bytes:
    """A GeoIP database with one place for all addresses."""
    tree = (1 + 16).to_bytes(3) * 2
    metadata = {
        "binary_format_major_version": (2, 16), "binary_format_minor_version": (0, 16), "build_epoch": (1, 64),
        "database_type": "Test-City", "description": {}, "ip_version": (4, 16), "languages": [],
        "node_count": (1, 32), "record_size": (24, 16),
    }
    place = encode_value({"location": {"latitude": latitude, "longitude": longitude}})
    return tree + bytes(16) + place + b"\xab\xcd\xefMaxMind.com" + encode_value(metadata)


def check_locations(host: Host, visitors: Visitors) -> None:
    step = re.search(r"(?s)### Client locations\n.*?```sh\n(.*?)```", GUIDE)
    assert step and "iad-1" in visitors.fetch(host, "/").cache
    wait_until("a note in the status", lambda: NOTE in host.run_meridian("status"))
    (host.directory / "config/cities.mmdb").write_bytes(build_database(35.7, 139.7))
    with visitors.measure("add client locations"):
        host.run(step[1])
    wait_until("visitors in Tokyo", lambda: "nrt-1" in visitors.fetch(host, "/").cache)
    assert NOTE not in host.run_meridian("status")


def check_upgrades(host: Host, visitors: Visitors) -> None:
    host.build_release()
    with visitors.measure("upgrade one machine", may_fail=host):
        host.upgrade(*SERVICES)

    host.damage_replica("control-1", "control")
    with (host.directory / "config/site.toml").open("a") as site:
        site.write('[[rule]]\nwhen.path = "/old"\nrespond.status = 410\n')
    host.build_release()
    with visitors.measure("upgrade it with a damaged replica", may_fail=host):
        host.upgrade(*SERVICES)
    assert host.count_restarts("control-1") > 0
    wait_until("the edited site", lambda: visitors.fetch(host, "/old").status == 410)

    host.damage_replica("control-2", "control")
    host.build_release()
    with visitors.measure("upgrade its nodes without a majority", may_fail=host):
        host.run(f"docker compose up --detach {' '.join(SERVICES)}")


def main() -> None:
    create_network()
    host = Host(1)
    install_image([host])
    install_files(host)
    visitors = Visitors([host], Application(), host.directory / "../.meridian/local-ca/ca.pem")
    try:
        host.run("docker compose up --detach")
        wait_until("the site", lambda: visitors.fetch(host, "/").status == 200)
        wait_until("all nodes", lambda: "9 of 9 nodes ready" in host.run_meridian("status"))
        check_locations(host, visitors)
        check_upgrades(host, visitors)
    except Exception:
        host.print_logs()
        raise
    print(f"none of {visitors.pages} pages was wrong")


main()
