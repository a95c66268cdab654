"""Waits, ports and the status of nodes for the Python suites."""

import contextlib
import http.client
import json
import os
import socket
import subprocess
import time
from pathlib import Path

TIME_SCALE = int(os.environ.get("MERIDIAN_TEST_TIME_SCALE") or 1)
SHELL_MODULE = Path(__file__).resolve().with_suffix(".sh")


class Failed(Exception):
    """A failure whose message is enough, without a traceback."""


def wait_until(what, condition, seconds=90, pause=0.1, tolerate=(), processes=()):
    """Returns the first true result of `condition`. The deadline is scaled, and only ends a hung suite.

    An exception in `tolerate` counts as a false result. The wait fails at once if one of `processes` exits.
    """
    deadline = time.monotonic() + seconds * TIME_SCALE
    while True:
        is_last, detail = time.monotonic() >= deadline, ""
        try:
            if result := condition():
                return result
        except tolerate as error:
            detail = f": {error}"
        for process in processes:
            if process.poll() is not None:
                raise Failed(f"{process.args[0]} exited with {process.returncode} while waiting for: {what}")
        if is_last:
            raise Failed(f"timed out after {seconds * TIME_SCALE} s waiting for: {what}{detail}")
        time.sleep(pause)


def free_port():
    """Returns a port that no other suite gets. All languages use the counter of support.sh."""
    return int(subprocess.check_output(["bash", "-c", 'source "$0" && free_port', SHELL_MODULE]))


def is_listening(address, family=socket.AF_INET):
    with socket.socket(family) as probe:
        return probe.connect_ex(address) == 0


def fetch_status(admin):
    """The status of the node at `admin` (host:port), with the token that its 401 names."""
    with contextlib.closing(http.client.HTTPConnection(admin, timeout=30 * TIME_SCALE)) as connection:
        connection.request("GET", "/v1/status")
        response = connection.getresponse()
        body = response.read()
        if file := response.headers["Meridian-Token-File"]:
            token = Path(file).read_text().strip()
            connection.request("GET", "/v1/status", headers={"Authorization": f"Bearer {token}"})
            body = connection.getresponse().read()
        return json.loads(body)
