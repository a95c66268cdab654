"""Starts the servers and runs the checks: main.py PROGRAM TEXT."""

import os
import pathlib
import sys
import tempfile

import changes
from cases import create_tree
from compare import check_requests
from servers import Stage
from support import wait_until


def check_refusals(stage):
    os.mkfifo(stage.root / "pipe")
    reasons = {"out.txt": "out of the directory", "env.txt": "hidden name", "loop": "form a loop", "code.txt": "PHP",
               "dangling": "no target", "key.txt": "private key", "pipe": "not a regular file"}
    for server in stage.directories:
        yield from (f"{server.name}: {name} is no 404" for name in reasons if server.fetch(f"/{name}").status != 404)
        wait_until(f"{server.name} logs why",
                   lambda log=server.log: all(it in log.read_text() for it in reasons.values()))
    for target in ["/staff/a.txt", "//staff/a.txt", "/staff//a.txt", "/docs/..//staff/a.txt"]:
        if stage.edge.fetch(target).status != 403:
            yield f"the access rule does not cover {target}"


def has_old_release(stage):
    """`If-Range` accepts a date only once that second is over."""
    headers = stage.releases[1].fetch("/a.txt").headers
    return headers["Last-Modified"] != headers["Date"]


def check_rollback(stage):
    (stage.folder / "other").mkdir()
    (stage.folder / "other/a.txt").write_text("other")
    stage.run_meridian("publish", "other", "--dir", "release")
    wait_until("the next second", lambda: has_old_release(stage))
    date = stage.releases[0].fetch("/a.txt").headers["Last-Modified"]
    stage.run_meridian("rollback", "previous", "--dir", "release")
    for server in stage.releases:
        if server.fetch("/a.txt", {"If-Modified-Since": date}).status != 200:
            yield f"{server.name}: not modified by a rollback"


CHECKS = [check_requests, check_refusals, check_rollback, changes.check_huge_files, changes.check_placeholder_dates,
          changes.check_changes_during_downloads, changes.check_live_streams, changes.check_switched_link]


def main():
    checks = [check for check in CHECKS if sys.argv[2] in check.__name__]
    if not checks:
        sys.exit(f"no check has {sys.argv[2]!r} in its name")
    has_failed = False
    with tempfile.TemporaryDirectory() as folder, Stage(os.path.abspath(sys.argv[1]), pathlib.Path(folder)) as stage:
        create_tree(stage.folder / "one")
        stage.root.symlink_to("one")
        stage.start_servers()
        wait_until("the next second", lambda: has_old_release(stage))
        for check in checks:
            failures = list(check(stage))
            print(*failures, f"{'FAILED' if failures else 'ok'}: {check.__name__}", sep="\n", flush=True)
            has_failed |= bool(failures)
    sys.exit(int(has_failed))


if __name__ == "__main__":
    main()
