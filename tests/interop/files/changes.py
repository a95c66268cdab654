"""Files that are huge, or that change. Each check yields its failures."""

import concurrent.futures
import os
import shlex
import shutil
import subprocess

from cases import Case
from compare import compare_case
from servers import TIMEOUT
from support import wait_until

MIB = 1 << 20
# More than an edge caches or buffers, so that the file changes during the response.
LARGE = 300 * MIB
FFMPEG = ["ffmpeg", "-nostdin", "-loglevel", "warning"]
# Ten frames per segment. A player starts three segments before the end, so it has to reload the playlist.
SOURCE, FRAMES = "-re -f lavfi -i testsrc=size=160x90:rate=10 -c:v libx264 -preset ultrafast -g 10", 120


def write_sparse(path, size, mark):
    """The file starts and ends with `mark`, and has the same date each time."""
    path.touch()
    with path.open("r+b") as file:
        file.write(mark)
        file.seek(size - len(mark))
        file.write(mark)
    os.utime(path, (1_600_000_000, 1_600_000_000))


def check_huge_files(stage):
    size = 64 << 30
    write_sparse(stage.root / "huge.mp4", size, b"mark")
    ranges = ["0-1023", "-9", "4294967290-4294967300", f"{size - 2}-", f"{size}-"]
    for case in [Case("/huge.mp4", method="HEAD"), *(Case("/huge.mp4", {"Range": f"bytes={it}"}) for it in ranges)]:
        yield from compare_case(stage.peers, stage.directories, case)


def replace_file(path):
    write_sparse(path.with_suffix(".new"), LARGE, b"2")
    path.with_suffix(".new").rename(path)


def download_during(server, path, change):
    write_sparse(path, LARGE, b"1")
    with server.open(f"/{path.name}") as response:
        last, length = response.read(1), 1
        change(path)
        try:
            while chunk := response.read(MIB):
                last, length = chunk[-1:], length + len(chunk)
        except ConnectionError:
            pass
    path.unlink(missing_ok=True)
    if length < LARGE:
        return "cut"
    return "whole" if last == b"1" else "mixed"


def check_changes_during_downloads(stage):
    # The result at the peers, and at Meridian. That the peers mix two versions shows that the test can see it.
    rows = [
        ("replace", replace_file, "whole", "whole"),
        ("delete", os.unlink, "whole", "whole"),
        ("move", lambda path: path.rename(path.with_name("moved")), "whole", "whole"),
        ("chmod", lambda path: path.chmod(0o755), "whole", "whole"),
        ("truncate", lambda path: os.truncate(path, 9), "cut", "cut"),
        ("append", lambda path: os.truncate(path, LARGE + 1), "whole", "whole"),
        ("rewrite", lambda path: write_sparse(path, LARGE, b"2"), "mixed", "cut"),
    ]
    for name, change, theirs, ours in rows:
        for server in [*stage.peers, *stage.directories]:
            got = download_during(server, stage.root / f"{name}.bin", change)
            if got != (theirs if server in stage.peers else ours):
                yield f"{name}: {server.name}: {got}"


def check_placeholder_dates(stage):
    for seconds, date in [(1, "Thu, 01 Jan 1970 00:00:01 GMT"), (315532801, "Tue, 01 Jan 1980 00:00:01 GMT")]:
        (stage.root / f"{seconds}.txt").write_text("changed")
        os.utime(stage.root / f"{seconds}.txt", (seconds, seconds))
        for server in stage.directories * 2:
            if server.fetch(f"/{seconds}.txt", {"If-Modified-Since": date}).body != b"changed":
                yield f"{server.name}: not modified since {date}"


def play_stream(server, name):
    command = [*FFMPEG, "-i", f"http://127.0.0.1:{server.port}/{name}", "-frames:v", str(FRAMES), "-f", "framemd5", "-"]
    ended = subprocess.run(command, capture_output=True, text=True, timeout=2 * TIMEOUT)
    times = [int(line.split(",")[2]) for line in ended.stdout.splitlines() if not line.startswith("#")]
    # A player that stalls misses segments, because the playlist has only the last ones.
    if len(times) != FRAMES or times[-1] - times[0] != FRAMES - 1 or "skipping" in ended.stderr:
        return f"{server.name}: {name}: {len(times)} frames, {times[:1]} to {times[-1:]}: {ended.stderr}"
    return None


def check_live_streams(stage):
    names, encoders = [], []
    for kind in ["mpegts", "fmp4"]:
        names.append(f"{kind}.m3u8")
        options = f"{SOURCE} -hls_time 1 -hls_list_size 6 -hls_flags delete_segments -hls_segment_type {kind}"
        encoders.append(stage.start(kind, *FFMPEG, *shlex.split(options), stage.root / names[-1]))
        wait_until("the stream has started", (stage.root / names[-1]).exists, processes=encoders)
    with concurrent.futures.ThreadPoolExecutor() as pool:
        players = [pool.submit(play_stream, server, name) for server in [stage.edge, stage.up] for name in names]
    for encoder in encoders:
        encoder.terminate()
        encoder.wait()
    yield from filter(None, (player.result() for player in players))


def check_switched_link(stage):
    """Deletes the tree, so it runs last."""
    old = stage.root.resolve()
    stage.up.fetch("/a.txt")
    (stage.folder / "two").mkdir()
    (stage.folder / "two/a.txt").write_text("two")
    (stage.folder / "next").symlink_to("two")
    (stage.folder / "next").rename(stage.root)
    stage.run_meridian("purge", "/a.txt", "--wait", "effective", "--timeout", "30s", "--dir", "up")
    yield from compare_case(stage.peers, [stage.up, stage.origin], Case("/a.txt"))
    shutil.rmtree(old)
    yield from compare_case(stage.peers, stage.directories, Case("/a.txt?deleted"))
