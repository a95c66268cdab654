"""What operators do with a release of two regions, while clients use it."""

import json
import re
import resource
import subprocess
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from urllib.request import Request, urlopen

import release
from cluster import IMAGES, NODE, list_objects, start_dns, write_file
from commands import expect_failure, run
from release import CONSOLE, CONTROL, EDGES, REGIONS, VALUES
from support import TIME_SCALE, is_listening, wait_until
from traffic import Client, Traffic, check_response, purge_page, send_request

import origin

SLOW_DOWNLOADS = 2000


def check_install():
    write_file("values.yaml", release.format_values(VALUES))
    notes = release.run_shell(release.create_namespace())
    release.wait_for_health()
    with Traffic():
        service, status = map(release.run_shell, re.findall(r"(?m)^ +(kubectl .*)", notes))
    assert "LoadBalancer" in service and "unknown" not in status, (service, status)

    client = Client()
    assert client.fetch("/", port=80).getheader("location") == "https://shop.example/"
    assert "edge-iad" in client.fetch("/?meridian-from=iad").getheader("cache-status")
    seen = origin.last_headers["/"]
    assert (seen["host"], seen["x-forwarded-proto"]) == ("shop.example", "https"), seen.items()
    assert seen["x-forwarded-for"].split(",")[0] == NODE, seen.items()
    run(*CONSOLE, "explain", "https://shop.example/", CONTROL)
    purge, forward = release.find_commands("Commands and the console").splitlines()
    release.run_shell(purge)
    release.wait_for_repeated_purge()  # or it would expire the pages of the next step
    tunnel = subprocess.Popen(forward.split(), stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    wait_until("the console", lambda: is_listening(("127.0.0.1", 8100)), processes=[tunnel])
    key = {"Authorization": f"Bearer {release.read_secret('console-key')}"}
    report = json.load(urlopen(Request("http://localhost:8100/v1/traffic", headers=key)))
    tunnel.kill()
    assert (report["edges"], report["unreachable"]) == (4, []), report


def check_sites():
    values = release.require_release()
    pods = run("kubectl", "get", "pods", EDGES, "--output=name")
    site = f'hosts = ["blog.example"]\norigin = "{VALUES["origin"]["url"]}"\n'
    blog = {"sites": {"blog": site}, "networkPolicy": {"origins": [{"ports": [{"port": 8000}]}]}}
    with Traffic() as traffic:
        for changed, status in [(values | blog, 200), (values, 421)]:
            release.upgrade(changed)
            for number, region in enumerate(REGIONS * 20):
                page = traffic.client.fetch(f"/{number}?meridian-from={region}", 80, {"Host": "blog.example"})
                assert page.status == status, (page.status, page.body)
        config = run("kubectl", "get", "configmap", "meridian", "--output=json")
        invalid = release.format_values(values | {"edge": {"config": "[cache]\nsize = 1"}})
        expect_failure("meridian-check", *release.UPGRADE, release.CHART, input=invalid)
        assert "size" in run("kubectl", "logs", "job/meridian-check")
        assert config == run("kubectl", "get", "configmap", "meridian", "--output=json")
        release.upgrade(values)
    assert pods == run("kubectl", "get", "pods", EDGES, "--output=name") and traffic.refetched_share == 0


def check_image_upgrade(has_dns_cache):
    values = release.require_release()
    start_dns(has_dns_cache)
    release.wait_for_health()
    try:
        with Traffic() as traffic:
            release.upgrade(values | {"image": next(image for image in IMAGES if image != values["image"])})
            release.wait_for_health()
    finally:
        start_dns(has_cache=True)
    assert traffic.refetched_share <= 0.1


def scale_edges(count, *selection):
    run("kubectl", "scale", "deployments", *selection, f"--replicas={count}")
    release.wait_for_pods()


def check_outage():
    release.require_release()
    traffic = Traffic()
    with origin.stop_origin(), traffic:
        for count in [3, 1, 2]:
            scale_edges(count, EDGES)
        run("kubectl", "rollout", "restart", "deployments", EDGES)
        release.wait_for_pods()


def check_empty_region():
    values = release.require_release()
    with Traffic():
        scale_edges(0, "edge-fra")
        release.upgrade(values | {"regions": [values["regions"][0] | {"replicas": "auto"}, values["regions"][1]]})
        assert list_objects("pods", "--selector=meridian/region=fra") == []
        scale_edges(2, "edge-fra")
        release.upgrade(values)
        release.wait_for_health()


def check_lost_replica():
    values = release.require_release()
    with Traffic():
        volume = ["kubectl", "get", "pvc", "data-control-1", "--output=jsonpath={.spec.volumeName}"]
        lost = run(*volume)
        release.run_manual("Replicas", values)
        release.wait_for_health()
        assert run(*volume) != lost
        # The majority now depends on the new one.
        release.delete_objects("pods", "--field-selector=metadata.name=control-2")
        release.wait_for_health()


def check_rollout_without_replica():
    values = release.require_release()

    def find_last_replica():
        [pod] = list_objects("pods", "--field-selector=metadata.name=control-3")
        return pod["metadata"]

    with Traffic():
        run("kubectl", "cordon", "node1")  # the next pod stays pending
        try:
            release.delete_objects("pods", "--field-selector=metadata.name=control-1")
            last = find_last_replica()["uid"]
            run("kubectl", "rollout", "restart", "statefulset/control")
            wait_until("the rollout", lambda: "deletionTimestamp" in find_last_replica(), pause=1)
            for _ in range(40):  # longer than the DNS cache, and than the hook waits without a majority
                purge_page("/")
                assert find_last_replica()["uid"] == last, "the rollout has stopped a second replica"
                time.sleep(1)
            dry_run = [*release.UPGRADE, release.CHART, "--dry-run=server"]
            change = {"podAnnotations": {"changed": "yes"}}
            expect_failure("second one", *dry_run, input=release.format_values(values | {"control": change}))
            run(*dry_run, input=release.format_values(values | {"edge": change}))
        finally:
            run("kubectl", "uncordon", "node1")
        release.wait_for_health()
    assert find_last_replica()["uid"] != last


def check_backup():
    release.require_release()
    backup, restore = release.find_commands("Backup").splitlines()
    with Traffic():
        run(*CONSOLE, "config", "put", "notes/a", '"saved"', CONTROL)
        release.run_shell(backup)
        run(*CONSOLE, "config", "put", "notes/a", '"changed"', CONTROL)
        release.run_shell(f"{restore} --replace")
    with Traffic(has_purges=False):  # there is no replica to accept them
        for kinds in ["pods", "pvc,pods"]:
            release.delete_objects(kinds, "--selector=app.kubernetes.io/component=control", "--now")
            release.wait_for_health()
            if "pvc" in kinds:
                expect_failure("not_found", *CONSOLE, "config", "get", "notes/a", CONTROL)
                release.run_shell(restore)
            assert "saved" in run(*CONSOLE, "config", "get", "notes/a", CONTROL)
        purge_page("/news/0")


def check_slow_downloads():
    release.require_release()
    resource.setrlimit(resource.RLIMIT_NOFILE, (2 * SLOW_DOWNLOADS, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))
    client = Client()
    client.check_pages(["/medium"])
    hurry = threading.Event()

    def download_file(region):
        with client.connect() as connection:
            response = send_request(connection, "/medium", region)
            if response.status == 503:
                detail = response.read().decode()
                assert re.search("limit|memory", detail), detail
                return "refused"
            outcome = "waited" if hurry.is_set() else "served at once"
            check_response(response, "/medium", lambda: hurry.wait(4))
            return outcome

    with ThreadPoolExecutor(SLOW_DOWNLOADS) as pool:
        downloads = []
        for region in REGIONS * (SLOW_DOWNLOADS // len(REGIONS)):
            downloads.append(pool.submit(download_file, region))
            time.sleep(0.02 * TIME_SCALE)
        threading.Timer(20, hurry.set).start()
        purge_page("/news/0")
    outcomes = Counter(repr(one.exception()) if one.exception() else one.result() for one in downloads)
    print(dict(outcomes.most_common(10)))
    release.wait_for_health()
    assert outcomes["served at once"] and outcomes.keys() <= {"served at once", "waited", "refused"}
    client.check_pages(["/medium", "/news/0"])
