"""A visit that `meridian tune` saved, against Chromium and a real outage, for applications whose scripts call APIs."""

import json
import subprocess
import time
import urllib.parse

from check_visitors import BROWSE, PAGES, VISITORS, count_hits, measure_hits, start_edge
from stage import Stage, Visitor, claim
from support import free_port, is_listening

TOUR = ["/", "/news", "/shop", "/about", "/shop"]
MAX_POINTS = 2
MAX_REQUESTS_PERCENT = 5


def write_files(stage, files, modules):
    for name, text in (files | {"package.json": "{}"}).items():
        (stage.folder / name).parent.mkdir(parents=True, exist_ok=True)
        (stage.folder / name).write_text(text)
    # Bundlers refuse a link that leads out of the project.
    stage.run("cp", "--archive", stage.packages / modules / "node_modules", ".")


def start_nextjs(stage):
    menu = "".join(f'<Link href="/{page}">{page}</Link>' for page in PAGES)
    files = {f"app/{page}/page.js": f"export default () => <p>{page}</p>" for page in [".", *PAGES]}
    files["app/shop/page.js"] += "\nexport const dynamic = 'force-dynamic'"
    files["app/layout.js"] = f"""import Link from 'next/link'
        export default ({{ children }}) => <html><body>{menu}{{children}}</body></html>"""
    write_files(stage, files, "next")
    stage.run("node_modules/.bin/next", "build", NEXT_TELEMETRY_DISABLED="1")
    stage.serve("node_modules/.bin/next", "start", "-H", "127.0.0.1", "-p", str(stage.port))


def start_nuxt(stage):
    menu = "".join(f'<NuxtLink to="/{page}">{page}</NuxtLink>' for page in PAGES)
    files = {f"app/pages/{page}.vue": f"<template><p>{page}</p></template>" for page in ["index", *PAGES]}
    files["app/app.vue"] = f"""<script setup>onMounted(() => $fetch('/api/cart'))</script>
        <template><nav>{menu}</nav><NuxtPage /></template>"""
    files["app/pages/shop.vue"] = """<script setup>
        const { data } = useFetch('/api/products', { server: false })
        onMounted(() => [1, 2, 3].map(id => $fetch('/api/stock', { query: { id } })))
        </script><template><p>{{ data }}</p></template>"""
    for name in ["cart", "products", "stock"]:
        files[f"server/api/{name}.js"] = f"export default defineEventHandler(() => ['{name}'])"
    rules = {"/api/cart": "private, no-store", "/api/products": "s-maxage=600", "/": "s-maxage=600"}
    routes = {path: {"headers": {"cache-control": value}} for path, value in rules.items()}
    files["nuxt.config.js"] = f"export default {json.dumps({'telemetry': False, 'routeRules': routes})}"
    write_files(stage, files, "nuxt")
    stage.run("node_modules/.bin/nuxt", "build")
    stage.serve("node", ".output/server/index.mjs", HOST="127.0.0.1", PORT=str(stage.port))


def record_visit(application):
    port, file = free_port(), application.folder / "visit.har"
    command = [application.meridian, "tune", application.origin, "--listen", f"127.0.0.1:{port}", "--pages", "no",
               "--save-visit", file]
    with subprocess.Popen(command, cwd=application.folder, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL,
                          stderr=subprocess.PIPE, text=True) as tune:
        application.wait_until("tune listens", lambda: is_listening(("127.0.0.1", port)))
        application.run("node", BROWSE, f"http://127.0.0.1:{port}/", "1", *TOUR)
        _, errors = tune.communicate("\n")
    claim("tune saves the visit", file.exists(), errors)
    return file


def repeat_visit(cdn, file, seconds):
    """One after the other and as slowly as Chromium, so that as many responses expire."""
    pause = f"{round(1000 * seconds / VISITORS / (len(TOUR) - 1))}ms"
    for _ in range(VISITORS):
        cdn.run(cdn.meridian, "load", "--visit", file, "--visitors", "1", "--think", pause)


def count_served(cdn, file):
    """Returns the share of the visit's requests that succeed."""
    statuses = []
    for entry in json.loads(file.read_text())["log"]["entries"]:
        url = urllib.parse.urlsplit(entry["request"]["url"])
        headers = {header["name"]: header["value"] for header in entry["request"]["headers"]}
        statuses.append(Visitor(cdn).send(url._replace(scheme="", netloc="").geturl(), headers=headers).status)
    return sum(status < 500 for status in statuses) / len(statuses)


def compare_tools(name, application, options):
    file = record_visit(application)
    with Stage(application.meridian, application.packages) as cdn:
        start_edge(cdn, application, options)
        began = time.monotonic()
        cdn.run("node", BROWSE, f"http://{cdn.site}/", str(VISITORS), *TOUR)
        seconds = time.monotonic() - began
        real_requests, real = count_hits(cdn)
        requests, hits = measure_hits(application, options, lambda other: repeat_visit(other, file, seconds))
        claim(f"{name}: Chromium {real:.0f} % of {real_requests}, --visit {hits:.0f} % of {requests}",
              abs(real - hits) <= MAX_POINTS and abs(requests / real_requests - 1) <= MAX_REQUESTS_PERCENT / 100)

        report = cdn.run(cdn.meridian, "outage", "--visit", file, "--json")
        reported = json.loads(report)["share"]
        application.stop(application.processes[0][0].args[0])
        served = count_served(cdn, file)
        claim(f"{name}: outage reports {reported:.0%}, and a real one serves {served:.0%}",
              abs(reported - served) < 1e-6, report)


def check(stage):
    for name, start, options in [("Next.js", start_nextjs, ["--preset", "nextjs"]), ("Nuxt", start_nuxt, [])]:
        with Stage(stage.meridian, stage.packages) as application:
            start(application)
            compare_tools(name, application, options)
