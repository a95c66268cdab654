"""deploy/app under Docker, as its page in the manual describes it, in front of Wagtail."""

import json
import os
import re
import shutil
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from commands import attempt, copy_scripts, create_certificate, expect_failure, run
from containers import IMAGE, build_image, check_console, describe_echo, describe_host_program, fetch, open_project
from support import free_port, wait_until

HTTP, HTTPS, CONSOLE, PROMETHEUS, PEBBLE = (free_port() for _ in range(5))
SITE = f"https://shop.example:{HTTPS}"
WAGTAIL = f"{os.environ['TOOLS']}/wagtail"
SETTINGS = {
    "ORIGIN": "http://web:8000", "BIND": "127.0.0.1", "HTTP_PORT": HTTP, "HTTPS_PORT": HTTPS, "CONSOLE_PORT": CONSOLE,
    "PROMETHEUS_PORT": PROMETHEUS, "MERIDIAN_IMAGE": IMAGE, "ACME_DIRECTORY": "https://pebble:14000/dir",
    "COMPOSE_PROJECT_NAME": "meridian-app-test",
}


def write_settings(**changes):
    text = Path("example.env").read_text()
    for name, value in (SETTINGS | changes).items():
        os.environ.pop(name, None)
        text, count = re.subn(f"(?m)^#?{name}=.*", f"{name}={value}", text)
        assert count == 1, name
    Path(".env").write_text(text, encoding="utf-8-sig", newline="\r\n")


def create_wagtail(folder):
    environment = os.environ | {"PYTHONPATH": WAGTAIL, "DJANGO_SUPERUSER_PASSWORD": "secret"}
    run(sys.executable, f"{WAGTAIL}/bin/wagtail", "start", "shop", cwd=folder, env=environment)
    with (folder / "shop/shop/settings/base.py").open("a") as settings:
        settings.write('SECURE_PROXY_SSL_HEADER = ("HTTP_X_FORWARDED_PROTO", "https")\n')
    for command in ["migrate", "createsuperuser --noinput --username editor --email editor@shop.example"]:
        run(sys.executable, "manage.py", *command.split(), cwd=folder / "shop", env=environment)
    return describe_host_program(
        [sys.executable, "/shop/manage.py", "runserver", "--noreload", "0.0.0.0:8000"],
        [f"{folder}/shop:/shop", f"{WAGTAIL}:/wagtail:ro"], environment={"PYTHONPATH": "/wagtail"}, networks=["origin"],
    )


def write_override(folder):
    """Adds the origins, a CA and the domain's DNS entry."""
    chain, _ = create_certificate(folder, "pebble")
    (folder / "pebble.json").write_text(json.dumps({"pebble": {
        "listenAddress": ":14000", "managementListenAddress": ":15000", "httpPort": 8080, "tlsPort": 8443,
        "certificate": "/test/pebble.pem", "privateKey": "/test/pebble.key",
    }}))
    control = {"environment": {"SSL_CERT_FILE": "/pebble.pem"}, "volumes": [f"{chain}:/pebble.pem:ro"]}
    Path("compose.override.yaml").write_text(json.dumps({"services": {
        "web": create_wagtail(folder),
        "echo": describe_echo(network_mode="host", environment={"HOST": "host.docker.internal"},
                              extra_hosts=["host.docker.internal:host-gateway"]),
        "pebble": describe_host_program(
            ["/usr/bin/pebble", "-config", "/test/pebble.json"], [f"{folder}:/test:ro"], networks=["cluster"],
            environment={"PEBBLE_VA_NOSLEEP": "1", "PEBBLE_WFE_NONCEREJECT": "0"}, ports=[f"127.0.0.1:{PEBBLE}:15000"],
        ),
        "prometheus": describe_host_program(["/usr/bin/prometheus"]),
        "front": {"networks": {"cluster": {"aliases": ["shop.example"]}}},
        **{f"control-{number}": control for number in [1, 2, 3]},
    }}))


def visit(path, *options, site=SITE):
    return fetch(site + path, "--cacert", "roots.pem", "--connect-to", "::127.0.0.1:", *options)


def fetch_home_page(domain):
    """None unless the status is 200."""
    response = visit("/", site=f"https://{domain}:{HTTPS}")
    return response if response.status == 200 else None


def check_trial(compose):
    write_settings(DOMAIN="")
    expect_failure("DOMAIN", *compose, "up", "--detach")
    shutil.copyfile("../.meridian/local-ca/ca.pem", "roots.pem")
    for domain in ["localhost", "shop.example"]:
        write_settings(DOMAIN=domain, CERTIFICATE="local", ORIGIN="http://host.docker.internal:8000")
        run(*compose, "up", "--detach")
        # Each front door polls for new hosts, so a second request may meet one that lacks it.
        echoed = wait_until(domain, lambda domain=domain: fetch_home_page(domain))
        assert json.loads(echoed.body)["x-forwarded-proto"] == "https", echoed
    redirect = fetch(f"http://127.0.0.1:{HTTP}/a", "--header", "Host: shop.example")
    assert redirect.headers["location"] == f"{SITE}/a", redirect
    write_settings(ORIGIN="ftp://web")
    result = attempt(*compose, "up", "--detach")
    assert result.returncode != 0 and "ftp://web" in run(*compose, "logs", "site"), result
    assert visit("/new").status == 200
    print("an origin on the host is served with a local certificate; a bad .env fails and changes nothing")


def check_wagtail(compose):
    site = Path("config/site.toml")
    site.write_text(site.read_text().replace('#preset = "wordpress"', 'preset = "django"'))
    write_settings()
    run(*compose, "up", "--detach")
    roots = fetch(f"https://pebble:{PEBBLE}/roots/0", "--cacert", "../pebble.pem", "--connect-to", "::127.0.0.1:")
    Path("roots.pem").write_text(roots.body)
    wait_until("a certificate by ACME", lambda: visit("/").status == 200)
    for region in ["iad", "fra", "nrt"]:
        wait_until(region, lambda region=region: f"{region}-1; hit" in visit(f"/?meridian-from={region}").cache)
    assert "Wagtail" in visit("/").body
    meridian = [*compose, "exec", "-T", "console", "/meridian"]
    run(*meridian, "purge", "--all", "--wait", "effective")
    assert "uri-miss" in visit("/").cache
    run(*meridian, "explain", f"{SITE}/")
    wait_until("a healthy cluster", lambda: attempt(*meridian, "status", "--check").returncode == 0)

    browser = ["--cookie", "cookies", "--cookie-jar", "cookies", "--header", f"Origin: {SITE}"]
    token = re.search(r'csrfmiddlewaretoken" value="(\w+)', visit("/admin/login/", *browser).body)[1]
    login = visit("/admin/login/", *browser, "--data", f"username=editor&password=secret&csrfmiddlewaretoken={token}")
    assert login.headers.get("location") == "/admin/", login
    assert (visit("/admin/", *browser).status, visit("/admin/").status) == (200, 302)
    print("Wagtail has a certificate by ACME, hits in three regions, purges and a private login")

    site.write_text(site.read_text() + '[[rule]]\nwhen.path = ["/rule"]\nrespond.status = 410\n')
    run(*compose, "up", "--detach")
    assert visit("/rule").status == 410


def check_monitoring(folder):
    api = f"http://127.0.0.1:{PROMETHEUS}/api/v1"
    wait_until("eight targets", lambda: fetch(f"{api}/targets").body.count('"health":"up"') == 8)
    assert "MeridianNodeDown" in fetch(f"{api}/rules").body
    check_console(f"http://localhost:{CONSOLE}", folder, edges=3)
    print("Prometheus scrapes eight nodes, and the console reaches all edges")


def check_restart(compose):
    statuses = []
    with ThreadPoolExecutor() as pool:
        restart = pool.submit(run, "../restart", env=os.environ | {"COMPOSE": " ".join(compose)})
        while not restart.done():
            statuses.append(visit("/").status)
    assert restart.result().count("is back") == 8 and set(statuses) == {200}, [one for one in statuses if one != 200]
    print(f"a rolling restart failed none of {len(statuses)} requests")


build_image()
with copy_scripts() as folder:
    for name in ["app", "monitoring"]:
        shutil.copytree(f"deploy/{name}", folder / name)
    os.chdir(folder / "app")
    run("../prepare", env=os.environ | {"MERIDIAN": "", "MERIDIAN_IMAGE": IMAGE})
    write_override(folder)
    with open_project() as compose:
        check_trial(compose)
        check_wagtail(compose)
        check_monitoring(folder)
        check_restart(compose)
