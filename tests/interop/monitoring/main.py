"""Both formats of `/metrics`, the board and the alerts, before a real cluster: see `run`."""

import itertools
import json
import re
import signal
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from shutil import copytree
from tempfile import TemporaryDirectory

from prometheus_client import parser as classic
from prometheus_client.openmetrics import parser as open_metrics

import failures
from stage import MONITORING, Failed, Stage, ask, eventually

OPEN_METRICS = "application/openmetrics-text; version=1.0.0; charset=utf-8"
CLASSIC = "text/plain; version=0.0.4; charset=utf-8"
ACCEPTED = [
    ("application/openmetrics-text;version=1.0.0,text/plain;version=0.0.4;q=0.5,*/*;q=0.1", OPEN_METRICS),
    ("text/plain;version=0.0.4;q=1,*/*;q=0.1", CLASSIC),
    ("text/plain", CLASSIC),
    ("*/*", OPEN_METRICS),
    (None, OPEN_METRICS),
]
# Panels that are empty while nothing fails: the check makes an origin fail for them.
AFTER_A_FAULT = {"Origin errors"}
# Panels that stay empty here: a CA would have to give certificates to sites.
NEED_A_CA = {"Site certificates", "ACME certificates"}
# Their metrics, which a test of their package names.
OF_A_CA = {"control_certificate_remaining_seconds", "control_certificate_order_failed"}
METRIC = re.compile(r"\b(?:edge|control|front|origin|process)_\w+")


def promtool(*arguments, text=None):
    """What promtool says of something that it accepts."""
    done = subprocess.run(["promtool", *arguments], input=text, capture_output=True, text=True)
    if done.returncode != 0:
        raise Failed(f"promtool {' '.join(arguments)}:\n{done.stdout}{done.stderr}")
    return done.stdout + done.stderr


def series(families):
    """Each series with its labels, without its value."""
    samples = itertools.chain.from_iterable(family.samples for family in families)
    return {(sample.name, *sorted(sample.labels.items())) for sample in samples}


def check_formats(target):
    """A role answers in the format that is asked for, and both formats have the same series."""
    url = f"http://{target['targets'][0]}/metrics"
    name = target["labels"]["instance"]
    for accept, expected in ACCEPTED:
        fields, _ = ask(url, **({"Accept": accept} if accept else {}))
        if fields["Content-Type"] != expected:
            raise Failed(f"{name}: Accept: {accept} brings {fields['Content-Type']}")

    def both():
        _, old = ask(url, Accept="text/plain")
        _, new = ask(url, Accept="application/openmetrics-text")
        if objections := promtool("check", "metrics", text=old):
            raise Failed(objections)
        old = series(classic.text_string_to_metric_families(old))
        new = series(open_metrics.text_string_to_metric_families(new))
        if old != new:  # a series may begin between the two answers
            raise Failed(f"only one has {sorted(old ^ new)[:5]}")
        return new

    return len(eventually(f"both formats of {name} are right", both))


def visit(cluster):
    """Hits, misses, redirects and a purge."""
    number = time.monotonic_ns()  # a URL that is not stored
    for edge in cluster["edges"]:
        for path in ["/", "/", f"/?new={number}"]:
            ask(edge["url"] + path)
    ask(f"{cluster['front']}/")
    ask(f"{cluster['site']}/")
    fields = {"Authorization": f"Bearer {cluster['token']}", "Content-Type": "application/json"}
    ask(f"{cluster['controls'][0]['url']}/v1/purges", {"url": f"/?old={number}"}, **fields)


def panels():
    """The title of each panel of the board, with a query for all sites and edges."""
    for panel in json.loads((MONITORING / "meridian.json").read_text())["panels"]:
        for target in panel.get("targets", []):
            query = target["expr"].replace("$__rate_interval", "30s")
            yield panel["title"], re.sub(r"\$(site|edge)\b", ".*", query)


def all_have_data(cluster, prometheus, queries):
    """Sends requests until each query has had data."""
    left = list(queries)

    def none_left():
        visit(cluster)
        left[:] = [(title, query) for title, query in left if not prometheus.query(query)]
        if left:
            raise Failed("\n".join(f"{title}: {query}" for title, query in left))
        return True

    eventually("each query has data", none_left)


def check_known(prometheus, expression):
    """An expression may be empty, but not because of a metric that does not exist."""
    if unknown := set(METRIC.findall(expression)) - prometheus.known() - OF_A_CA:
        raise Failed(f"there is no {unknown} for {expression}")


def section_exists(place):
    """Whether a page has the heading that `page#heading` names."""
    page, _, wanted = place.partition("#")
    headings = re.findall(r"^#+ (.*)$", Path(page).read_text(), re.MULTILINE)
    anchors = [re.sub(r"[^\w -]", "", heading).lower().replace(" ", "-") for heading in headings]
    return wanted in anchors


def check_alert(cluster, prometheus, alert, tested):
    """An alert says what to do, has a test, and is silent now."""
    name, notes = alert["name"], alert["annotations"]
    if lacking := {"summary", "description", "action", "runbook"} - set(notes):
        raise Failed(f"{name} has no {lacking}")
    if not section_exists(notes["runbook"]):
        raise Failed(f"{name}: there is no section {notes['runbook']}")
    if f'"{name}"' not in tested:
        raise Failed(f"tests/interop/monitoring/alerts.yml does not test {name}")
    check_known(prometheus, alert["query"])
    # Further requests make up for one that a busy machine has kept waiting.
    eventually(f"{name} is silent", lambda: not prometheus.query(alert["query"]) or visit(cluster))


def break_origin(cluster, prometheus, alerts):
    """An origin that cuts connections, then one that gets no requests: a panel and an alert say so."""
    origin = cluster["origins"][0]
    url, faults = f"{origin['admin']}/v1/faults", {"faults": [{"path": "/broken", "reset": True}]}
    token = Path(ask(url, faults, "PUT")[0]["meridian-token-file"]).read_text().strip()
    ask(url, faults, "PUT", authorization=f"Bearer {token}")
    queries = [query for title, query in panels() if title in AFTER_A_FAULT]

    def noticed():
        ask(f"{cluster['edges'][0]['url']}/broken")
        return all(prometheus.query(query) for query in queries)

    eventually("the board shows errors of an origin", noticed)
    breaker = f"{cluster['edges'][0]['admin']}/v1/origins/{origin['name']}/breaker"
    ask(breaker, {"state": "open"}, "PUT", Authorization=f"Bearer {cluster['token']}")
    [alert] = [alert for alert in alerts if alert["name"] == "MeridianOriginUnavailable"]
    eventually("an open breaker is noticed", lambda: prometheus.query(alert["query"]))


def check_ports():
    """prometheus-containers.yml names the listeners of compose.yaml that have metrics."""
    service, ports = "", {}
    for line in Path("deploy/compose.yaml").read_text().splitlines():
        if found := re.match(r"  ([\w-]+):$", line):
            service = found[1]
        if found := re.search(r"PORTS:-80}(\d\d):(\d+)", line):
            ports[f"80{found[1]}"] = (service, found[2])
    text = (MONITORING / "prometheus-containers.yml").read_text()
    targets = re.findall(r'"localhost:(\d+)"\], labels: \{instance: ([\w-]+), role: (\w+)', text)
    wanted = {(service, port) for port, (service, inner) in ports.items() if inner == "9080" or "control" in service}
    if {(name, port) for port, name, _ in targets} != wanted:
        raise Failed(f"prometheus-containers.yml does not name {sorted(wanted)}")


def check_containers_config():
    """Checks a copy, next to the files that it names."""
    with TemporaryDirectory() as name:
        copy = copytree(MONITORING, Path(name) / "monitoring")
        (Path(name) / ".meridian/identity").mkdir(parents=True)
        (Path(name) / ".meridian/identity/ca.pem").touch()
        (Path(name) / ".meridian/read-token").write_text("0123456789abcdef")
        promtool("check", "config", str(copy / "prometheus-containers.yml"))


def check(stage):
    tests = "tests/interop/monitoring/alerts.yml"
    with ThreadPoolExecutor(1) as pool:
        rules = pool.submit(promtool, "test", "rules", tests)  # much of its time it waits
        promtool("check", "rules", str(MONITORING / "alerts.yml"))
        check_containers_config()
        check_ports()
        cluster, targets = stage.cluster()
        prometheus = stage.prometheus()
        promtool("check", "config", str(stage.folder / "prometheus.yml"))
        for target in targets:
            print(f"{target['labels']['instance']}: {check_formats(target)} series in both formats", flush=True)
        eventually("all nodes are read", lambda: prometheus.query(f"sum(up) == {len(targets)}"))

        queries = list(panels())
        empty = AFTER_A_FAULT | NEED_A_CA
        all_have_data(cluster, prometheus, [one for one in queries if one[0] not in empty])
        for _, query in queries:
            check_known(prometheus, query)
        alerts = [rule for group in prometheus.get("rules")["groups"] for rule in group["rules"]]
        tested = Path(tests).read_text()
        for alert in alerts:
            check_alert(cluster, prometheus, alert, tested)
        break_origin(cluster, prometheus, alerts)
        with_data = sum(title not in NEED_A_CA for title, _ in queries)
        print(f"{with_data} of {len(queries)} queries of the board have data; {len(alerts)} alerts are silent", flush=True)
        rules.result()
        print("and each alert fires when its fault lasts")


def main(meridian, extent):
    start = time.monotonic()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # ends what was started, too
    try:
        # Both mostly wait for Prometheus, so they run at the same time.
        with ThreadPoolExecutor(1) as pool, Stage(meridian) as local, Stage(meridian) as joined:
            checked = pool.submit(check, local)
            failures.check_failures(joined, is_complete=extent == "all")
            checked.result()
    except Failed as claim:
        raise SystemExit(f"FAILED: {claim}")
    print(f"{time.monotonic() - start:.0f} s")


if __name__ == "__main__":
    main(*sys.argv[1:])
