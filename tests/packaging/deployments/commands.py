"""Runs programs, and sets up a copy of deploy/ with its own secrets."""

import os
import shutil
import subprocess
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

MERIDIAN = os.environ["MERIDIAN"]


def attempt(*command, **options):
    return subprocess.run([str(word) for word in command], capture_output=True, text=True, **options)


def run(*command, **options):
    result = attempt(*command, **options)
    assert result.returncode == 0, f"{command}:\n{result.stdout}{result.stderr}"
    return result.stdout


def expect_failure(text, *command, **options):
    result = attempt(*command, **options)
    assert result.returncode != 0 and text in result.stdout + result.stderr, (text, result)


def create_certificate(folder, name):
    chain, key = folder / f"{name}.pem", folder / f"{name}.key"
    options = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -addext basicConstraints=CA:FALSE".split()
    run("openssl", *options, "-subj", f"/CN={name}", "-addext", f"subjectAltName=DNS:{name}",
        "-out", chain, "-keyout", key)
    return chain, key


@contextmanager
def copy_scripts():
    """Yields a directory in which `prepare` leaves a developer's cluster alone."""
    with TemporaryDirectory(prefix="meridian-deployments-") as name:
        for script in ["prepare", "restart"]:
            shutil.copy(Path("deploy", script), name)
        yield Path(name)
