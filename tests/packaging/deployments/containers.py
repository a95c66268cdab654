"""Images and Compose projects. Nothing is pulled: other programs come from this machine."""

import json
import re
import shutil
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from types import SimpleNamespace

from commands import MERIDIAN, attempt, run

IMAGE = "localhost/meridian-deployments"
ECHO = Path(__file__).with_name("echo.py").read_text()
# The image of a static build lacks the loader that this machine's programs need.
SYSTEM = [f"{path}:{path}:ro" for path in ["/usr", "/lib", "/lib64"] if Path(path).exists()]
COMPOSE = ["docker", "compose"] if attempt("docker", "compose", "version").returncode == 0 else ["docker-compose"]


def build_image():
    """The product's image, plus the shared libraries of a development build."""
    run("deploy/build-image", "--tag", f"{IMAGE}:bare", "--binary", MERIDIAN)
    with TemporaryDirectory() as context:
        for library in re.findall(r"(/\S+) \(", attempt("ldd", MERIDIAN).stdout):
            Path(context + library).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(library, context + library)
        run("docker", "build", "--tag", IMAGE, "--file", "-", context, input=f"FROM {IMAGE}:bare\nCOPY . /\n")


def describe_host_program(command, volumes=(), **settings):
    """A Compose service that runs a program of this machine."""
    return {
        "image": IMAGE, "entrypoint": command, "user": "0", "healthcheck": {"disable": True}, "stop_signal": "SIGKILL",
        "volumes": [*SYSTEM, *volumes], **settings,
    }


def describe_echo(**settings):
    return describe_host_program(["/usr/bin/python3", "-c", ECHO], **settings)


@contextmanager
def open_project(*options):
    compose = [*COMPOSE, *options]
    try:
        yield compose
    except Exception:
        print(attempt(*compose, "logs", "--no-color", "--tail", "10").stdout)
        raise
    finally:
        run(*compose, "--profile", "standby", "down", "--volumes", "--timeout", "0")


def fetch(url, *options):
    """The status is 0 without a response."""
    result = attempt("curl", "-si", "--noproxy", "*", "--max-time", "60", *options, url)
    head, _, body = result.stdout.partition("\n\n")
    headers = {name.lower(): value for name, value in re.findall(r"(?m)^([\w-]+): (.*)", head)}
    status = int(head.split()[1]) if result.returncode == 0 else 0
    return SimpleNamespace(status=status, headers=headers, body=body, cache=headers.get("cache-status", ""))


def check_console(url, folder, edges):
    """The Traffic page needs the console's key, and the admin token at every edge."""
    assert fetch(f"{url}/v1/traffic").status == 401
    key = (folder / ".meridian/console-key").read_text()
    report = json.loads(fetch(f"{url}/v1/traffic", "--oauth2-bearer", key).body)
    assert (report["edges"], report["unreachable"]) == (edges, []), report
