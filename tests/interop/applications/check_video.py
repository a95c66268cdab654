"""ffmpeg plays signed links in every region: encrypted HLS, DASH, and a live stream."""

import concurrent.futures
import http.server
import shlex
import subprocess
import threading

from stage import TIMEOUT, claim

RULES = """
[[rule]]
signed = { keys = ["0123456789abcdef0123456789abcdef"] }
ttl = "1h"

[[rule]]
when = { path = ["/live/*.m3u8"] }
ttl = "1s"
"""
FFMPEG = ["ffmpeg", "-nostdin", "-loglevel", "warning"]
# Ten frames per segment.
SOURCE = "-f lavfi -i testsrc=size=160x90:rate=10 -c:v libx264 -preset ultrafast -g 10"
# A player starts three segments before the end, so it has to reload the playlist for these.
LIVE_FRAMES = 80


def start_origin(stage):
    """Returns the list of requested paths."""
    paths = []

    class Handler(http.server.SimpleHTTPRequestHandler):
        def __init__(self, *arguments):
            super().__init__(*arguments, directory=stage.folder)

        def log_message(self, *_):
            paths.append(self.path)

    server = stage.enter_context(http.server.ThreadingHTTPServer(("127.0.0.1", stage.port), Handler))
    threading.Thread(target=server.serve_forever).start()
    stage.callback(server.shutdown)
    return paths


def encode_films(stage):
    for name in ["hls/hd", "dash", "live"]:
        (stage.folder / name).mkdir(parents=True)
    (stage.folder / "hls/film.key").write_text("0123456789abcdef")
    (stage.folder / "key-info").write_text("../film.key\nhls/film.key\n")
    (stage.folder / "hls/master.m3u8").write_text("#EXTM3U\n#EXT-X-STREAM-INF:BANDWIDTH=100000\nhd/index.m3u8\n")
    hls = "-hls_time 1 -hls_playlist_type vod -hls_key_info_file key-info hls/hd/index.m3u8"
    for output in [hls, "-seg_duration 1 dash/film.mpd"]:
        stage.run(*FFMPEG, *shlex.split(f"{SOURCE} -t 4 {output}"))


def play(url, *options):
    """Returns the checksum of each frame, and ffmpeg's warnings."""
    command = [*FFMPEG, "-allowed_extensions", "ALL", "-i", url, *options, "-f", "framemd5", "-"]
    ended = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT)
    return [line.split()[-1] for line in ended.stdout.splitlines() if not line.startswith("#")], ended.stderr


def sign(stage, url, *flags):
    return stage.run(stage.meridian, "sign", url, *flags).strip()


def play_everywhere(stage, path, expires, *options):
    hosts = [*stage.edges, stage.site]
    links = [sign(stage, f"http://{host}{path}", "--in-path", "--expires", expires) for host in hosts]
    with concurrent.futures.ThreadPoolExecutor() as players:
        return list(players.map(lambda link: play(link, *options), links))


def check(stage):
    encode_films(stage)
    paths = start_origin(stage)
    (stage.folder / "site.toml").write_text(f'origin = "{stage.origin}"\npreserve_host = false\n{RULES}')
    stage.start_cluster("site.toml", "--shield", "iad")
    for path in ["/hls/master.m3u8", "/dash/film.mpd"]:
        want, warnings = play(f"{stage.folder}{path}")
        claim(f"{path} has 40 frames", len(want) == 40, warnings)
        played = play_everywhere(stage, path, "1h") + play_everywhere(stage, path, "2h")
        claim("they play in every region and at the front door", all(frames == want for frames, _ in played), played)
    claim("eight viewers cost the origin one request per segment", paths.count("/hls/hd/index3.ts") == 1, paths)
    frames, warnings = play(sign(stage, f"http://{stage.site}/hls/master.m3u8"))
    claim("with the signature in the query, nothing plays", not frames and "403" in warnings, warnings)

    stage.start(*FFMPEG, *shlex.split(f"-re {SOURCE} -hls_time 1 -hls_flags temp_file live/index.m3u8"))
    stage.wait_until("the stream has started", (stage.folder / "live/index.m3u8").exists)
    played = play_everywhere(stage, "/live/index.m3u8", "1h", "-frames:v", str(LIVE_FRAMES))
    is_whole = all(len(frames) == LIVE_FRAMES and "HTTP error" not in warnings for frames, warnings in played)
    claim("a live stream plays in every region and at the front door", is_whole, played)
    claim("the origin has seen no signature", not any("sign" in path for path in paths), paths)
