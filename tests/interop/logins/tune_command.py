"""Runs `meridian tune` for one visit."""

import pathlib
import subprocess
import tempfile

from application import Application
from caches import start_relay
from checks import check_direct_visitors
from recording import USER, Recording
from stage import TIMEOUT, Stage, claim
from support import free_port, is_listening
from visitor import Visitor


def write_rules(stage: Stage, program: str, application: Application, recording: Recording, logs_in: bool) -> str:
    """Returns the site file without its origin. The answer is yes for pages, and no for each cookie."""
    port = free_port()
    file = pathlib.Path(tempfile.mkdtemp(dir=stage.folder)) / "site.toml"
    origin = f"http://127.0.0.1:{start_relay(stage).server_port}"
    command = [program, "tune", origin, "--listen", f"127.0.0.1:{port}", "--out", str(file)]
    # A baseline may cache pages without asking.
    if "--pages" in subprocess.check_output([program, "tune", "--help"], text=True):
        command += ["--pages", "yes"]
    tune = stage.enter_context(subprocess.Popen(command, cwd=stage.folder, stdin=subprocess.PIPE, text=True))
    stage.callback(tune.kill)
    stage.wait_until("tune listens", lambda: is_listening(("127.0.0.1", port)) or tune.poll() is not None, pause=0.1)
    visitor = Visitor(USER, f"http://{application.host}:{port}", application, recording)
    visitor.browse(logs_in)
    check_direct_visitors(visitor.visits)
    tune.communicate("\n", TIMEOUT)
    claim("tune succeeds", tune.returncode == 0)
    text = file.read_text()
    # A short value, such as a language, can be there by chance.
    values = [cookie.value for cookie in visitor.jar if cookie.value and len(cookie.value) >= 16]
    claim("the file has no value of a cookie", not any(value in text for value in values))
    return text.replace(f'origin = "{origin}"\n', "")
