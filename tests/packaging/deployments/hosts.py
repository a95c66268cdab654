"""deploy/host.yaml on three hosts, as the guide describes it: upgrades, lost replicas and hosts, and deploys."""

import json
import os
import re
import shutil
import subprocess
from collections import Counter
from pathlib import Path

from commands import create_certificate
from containers import fetch
from machines import FOLDER, OUTSIDE, Host, create_network, install_image
from support import wait_until
from visitors import DOMAIN, Application, Visitors

MANUAL = Path("deploy/manual/start/multi-region.md").read_text()
DEFAULT_SITE = Path("deploy/app/config/site.toml").read_text()
REGIONS = ["iad", "fra", "nrt"]
SERVICES = ["edge", "control", "setup", "console"]


def start_authority() -> Path:
    """Starts pebble, for which the domain points at the first host. Returns the file with its root certificate."""
    chain, key = create_certificate(FOLDER, "pebble")
    (FOLDER / "pebble.json").write_text(json.dumps({"pebble": {
        "listenAddress": f"{OUTSIDE}:14000", "managementListenAddress": f"{OUTSIDE}:15000",
        "httpPort": 80, "tlsPort": 443, "certificate": str(chain), "privateKey": str(key),
    }}))
    dns = ["-dns01", "127.0.0.1:8053", "-defaultIPv4", "10.0.0.1", "-defaultIPv6", "", "-management", "127.0.0.1:8055"]
    environment = os.environ | {"PEBBLE_VA_NOSLEEP": "1", "PEBBLE_WFE_NONCEREJECT": "0"}
    for command in [["pebble-challtestsrv", *dns, "-http01", "", "-https01", "", "-tlsalpn01", ""],
                    ["pebble", "-config", FOLDER / "pebble.json", "-dnsserver", "127.0.0.1:8053"]]:
        subprocess.Popen(command, env=environment, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    options = ["--cacert", chain, "--connect-to", f"::{OUTSIDE}:"]
    roots = FOLDER / "roots.pem"
    roots.write_text(wait_until("pebble", lambda: fetch("https://pebble:15000/roots/0", *options).body))
    return roots


def install_files(host: Host) -> None:
    """The one file of the guide, and what makes a replica and commands use the test's CA."""
    shutil.copy("deploy/host.yaml", host.directory / "compose.yaml")
    host.environment["ACME_DIRECTORY"] = "https://pebble:14000/dir"
    (host.directory / "compose.override.yaml").write_text(json.dumps({"services": {"control": {
        "environment": {"SSL_CERT_FILE": "/pebble.pem"}, "volumes": [f"{FOLDER}/pebble.pem:/pebble.pem:ro"],
        "extra_hosts": [f"pebble:{OUTSIDE}"],
    }, "console": {
        "environment": {"SSL_CERT_FILE": "/roots.pem"}, "volumes": [f"{FOLDER}/roots.pem:/roots.pem:ro"],
        "extra_hosts": [f"{DOMAIN}:{host.address}"],
    }}}))


def follow_guide(hosts: list[Host], heading: str) -> Counter[Host]:
    """Runs the first commands after `heading` as they are written. Returns how many each host has run."""
    block = re.search(rf"(?s)\n#+ {heading}\n.*?```sh\n(.*?)```", MANUAL)
    assert block, heading
    counts: Counter[Host] = Counter()
    host, invitations = hosts[0], []
    for line in block[1].splitlines():
        if line.startswith("# host "):
            host = hosts[int(line.split()[2]) - 1]
            continue
        if "JOIN=" in line:
            printed = invitations.pop(0)
            assert re.sub(r"JOIN=\S+", "JOIN=TOKEN", printed) == line, line
            line = printed
        output = host.run(line)
        if "host invite" in line:
            invitations = output.splitlines()
        counts[host] += 1
    return counts


def list_states(host: Host) -> list[str]:
    listed = host.attempt("docker compose exec console /meridian node list --json").stdout
    return sorted(node["state"] for node in json.loads(listed or '{"nodes": []}')["nodes"])


def wait_for_cluster(host: Host) -> None:
    complete = ["follower"] * 2 + ["healthy"] * 3 + ["leader"]
    wait_until("three replicas and three edges", lambda: list_states(host) == complete)
    check = "docker compose exec console /meridian status --check"
    wait_until("no problems", lambda: host.attempt(check).returncode == 0)


def expect_refusal(host: Host, variables: str, reason: str) -> None:
    result = host.attempt(f"{variables} docker compose up --detach")
    log = host.run(f"{variables} docker compose logs setup")
    assert result.returncode != 0 and reason in log, (result, log)


def check_firewall(hosts: list[Host]) -> None:
    """Port 8082 is open to the other hosts, and at first not to Docker's networks."""
    for host in hosts:
        host.add_firewall_rule("--protocol tcp --dport 8082 --jump DROP")
        host.add_firewall_rule("--source 10.0.0.0/24 --jump ACCEPT")
    expect_refusal(hosts[0], f"REGION=iad ORIGIN=http://{OUTSIDE}:8000 DOMAIN={DOMAIN}", "A firewall must admit")
    for host in hosts:
        host.add_firewall_rule("--source 172.16.0.0/12 --protocol tcp --dport 8082 --jump ACCEPT")


def check_setup(hosts: list[Host], visitors: Visitors) -> None:
    expect_refusal(hosts[1], "REGION=fra", "or JOIN for another")
    counts = follow_guide(hosts, "Several hosts")
    assert max(counts.values()) <= 3, counts
    for host, region in zip(hosts, REGIONS, strict=True):
        wait_until(f"a hit in {region}",
                   lambda host=host, region=region: f"{region}-1; hit" in visitors.fetch(host, "/").cache)
        wait_for_cluster(host)
        assert visitors.fetch(host, "/.meridian/health").status == 200
    hosts[0].run_meridian("seed --crawl")
    print(f"three regions serve HTTPS after {', '.join(str(counts[host]) for host in hosts)} commands on their hosts")


def check_upgrades(hosts: list[Host], visitors: Visitors, remark: str = "") -> None:
    for host in hosts:
        host.build_release()
        with visitors.measure(f"upgrade {host}{remark}", may_fail=host):
            host.upgrade(*SERVICES)
        # Until an edge has the purges that it has missed, it asks the application.
        wait_until("the edge to catch up",
                   lambda host=host: "purges and sites are up to date" in host.run("docker compose logs edge"))
        assert "; hit" in visitors.fetch(host, "/").cache, "only the disk has this page"


def check_damaged_replica(hosts: list[Host], visitors: Visitors) -> None:
    """It is the replica of the host that applies the site. While another host is upgraded, there is no majority."""
    first = hosts[0]
    first.damage_replica("control", "data")
    rule = '[[rule]]\nwhen.path = "/old"\nrespond.status = 410\n'
    (first.directory / "config/site.toml").write_text(DEFAULT_SITE + rule)
    check_upgrades(hosts, visitors, " with a damaged replica")
    assert first.count_restarts("control") > 0
    for host in hosts:
        wait_until(f"the edited site at {host}", lambda host=host: visitors.fetch(host, "/old").status == 410)
    with visitors.measure("replace the damaged replica"):
        follow_guide(hosts, "Replace a replica")
        wait_for_cluster(first)


def deploy_application(operator: Host, visitors: Visitors, edges: str) -> None:
    """`edges` are those that must apply the purge."""
    application = visitors.application
    cached = visitors.fetch(operator, "/page/0").body
    application.deploy()
    # A purge fails while the replicas elect a leader.
    wait_until("a leader", lambda: operator.attempt("docker compose exec console /meridian site list").returncode == 0)
    assert visitors.fetch(operator, "/page/0").body == cached, "only the purge replaces it"
    operator.run_meridian(f"purge --all --wait {edges} --timeout 60s")
    application.min_version = application.version


def check_lost_hosts(hosts: list[Host], visitors: Visitors) -> None:
    """A host must not come back with pages that were purged meanwhile."""
    for host, operator in zip(hosts, hosts[1:] + hosts[:1], strict=True):
        with visitors.measure(f"kill {host}, deploy, purge, boot it", may_fail=host):
            host.kill()
            wait_until("status to name the visitors' loss", lambda operator=operator: (
                "requests fail" in operator.attempt("docker compose exec console /meridian status").stdout))
            deploy_application(operator, visitors, "quorum")
            host.boot()
        wait_for_cluster(host)


def invite_host(operator: Host, host: Host) -> None:
    host.run(operator.run_meridian(f"host invite {REGIONS[host.number - 1]}"))


def check_wiped_host(hosts: list[Host], visitors: Visitors) -> None:
    """The first host loses its volumes and its edited site file."""
    first, operator, _ = hosts
    first.run("docker compose down --volumes && sed -i /^JOIN=/d .env && rm config/site.toml")
    expect_refusal(first, "", "this host has had a cluster")
    for node in ["control-4", "iad-1"]:  # the replica has replaced a damaged one
        operator.run_meridian(f"node remove {node}")
    first.run("NEW_CLUSTER=yes docker compose up --detach")
    invite_host(operator, first)
    expect_refusal(first, "", "this host is in another cluster")
    first.run("docker compose down --volumes")
    expect_refusal(first, "", "site app was edited")
    (first.directory / "config/site.toml").write_text(operator.run_meridian("site get app"))
    first.run("docker compose up --detach")
    wait_for_cluster(first)
    for host in hosts:
        wait_until(f"the edited site at {host}", lambda host=host: visitors.fetch(host, "/old").status == 410)
    print("a wiped host creates no second cluster, and keeps the edited site")


def check_restore(hosts: list[Host], visitors: Visitors) -> None:
    """All replicas are lost. The restored ones accept purges without a majority."""
    first, survivor, last = hosts
    follow_guide(hosts, "Add a second site")
    follow_guide(hosts, "Back up the hosts")
    (survivor.directory / "config/control.settings.toml").write_text('consistency.purges = "ap"\n')
    expect_refusal(survivor, "", "restore a backup with these settings")
    with visitors.measure("restore a backup"):
        for host in [first, last]:
            host.run("docker compose rm --stop --force control setup console && docker volume rm meridian-host_control")
        follow_guide(hosts, "Restore the hosts")
        for host in [first, last]:
            invite_host(survivor, host)
            host.run("docker compose up --detach")
        wait_for_cluster(survivor)
    assert "blog.example" in last.run_meridian("site list")
    with visitors.measure("deploy and purge without a majority"):
        for host in [first, survivor]:
            host.run("docker compose stop control")
        visitors.application.deploy()
        last.run_meridian("purge --all --wait none")
        for host in hosts:
            wait_until(f"the new page at {host}", lambda host=host: visitors.fetch(host, "/page/0").body.startswith(
                f"{visitors.application.version} "))


def main() -> None:
    create_network()
    hosts = [Host(number) for number in [1, 2, 3]]
    visitors = Visitors(hosts, Application(), start_authority())
    install_image(hosts)
    for host in hosts:
        install_files(host)
    try:
        check_firewall(hosts)
        check_setup(hosts, visitors)
        check_upgrades(hosts, visitors)
        check_damaged_replica(hosts, visitors)
        with visitors.measure("deploy and purge"):
            deploy_application(hosts[2], visitors, "effective")
        check_lost_hosts(hosts, visitors)
        check_wiped_host(hosts, visitors)
        check_restore(hosts, visitors)
    except Exception:
        for host in hosts:
            host.print_logs()
        raise
    print(f"none of {visitors.pages} pages of {DOMAIN} was wrong")


main()
