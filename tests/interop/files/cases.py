"""The tree, the requests, and where Meridian differs from both peers on purpose."""

import dataclasses
import os
import random
import urllib.parse

NAMES = [
    "a.txt", "a b.txt", "a+b.txt", "a%20b.txt", "100%.txt", "a?b.txt", "a#b.txt", "a;b=c.txt", "a&b.txt", "a:b.txt",
    "[id].txt", "{a}|^`.txt", "a'\"<>.txt", "~a@$!*(,).txt", "-a.txt", " a.txt", "a..b.txt", "...", "a.", "UP.TXT",
    "caf\u00e9.txt", "cafe\u0301.txt", "\u65e5\u672c/\U0001f600.txt", "x" * 251 + ".txt", "d/" * 40 + "a.txt",
    "LICENSE", ".nojekyll", ".well-known/a.txt", "index.html", "docs/index.html", "docs/a.txt", "a dir/index.html",
    "caf\u00e9/index.html", "v1.2/index.html", "bare/a.txt", "odd/index.html/a.txt",
]
TYPES = """html htm css js mjs cjs json xml svg png jpg jpeg gif webp avif ico woff woff2 ttf otf wasm pdf zip gz mp3
mp4 m4a m4s m3u8 mpd ts webm ogg mov rss atom rpm deb jar 7z xhtml docx xlsx tiff"""
LINKS = {
    "link.txt": "a.txt", "link.css": "a.txt", "chain.txt": "link.txt", "latest": "docs", "docs/up.txt": "../a.txt",
    "loop": "loop", "dangling": "nowhere", "out.txt": "../outside/a.txt", "out": "../outside", "env.txt": ".env",
    "docs/self": ".",
}
# On both sides of each size at which Meridian reads or hashes in another way.
SIZES = [0, 1, 100, *(size + more for size in [16 << 10, 256 << 10, 4 << 20] for more in [0, 1])]
PAST, FUTURE = "Mon, 01 Jan 2001 00:00:00 GMT", "Fri, 01 Jan 2100 00:00:00 GMT"
RANGES = """0-0 0- 1- 5-9 -1 -5 -0 -99999999 90-99999999 99- 100- 99999999- 9-5 0-1,5-6 0-1,9000-9001 0-5,3-8
0-1,99999999- 9000-9001,0-1 16380-16390 0-,0- a-b - 0-99999999999999999999"""
CONDITIONS = [
    *({name: tag} for name in ["If-None-Match", "If-Match"] for tag in ["{tag}", "W/{tag}", '"x", {tag}', '"x"', "*"]),
    *({name: date} for name in ["If-Modified-Since", "If-Unmodified-Since"] for date in ["{date}", PAST, FUTURE, "x"]),
    *({"Range": "bytes=0-0", "If-Range": value} for value in ["{tag}", "W/{tag}", '"x"', "{date}", PAST]),
    *({"Range": "bytes=0-0", name: tag} for name in ["If-Match", "If-None-Match"] for tag in ["{tag}", '"x"']),
    {"If-None-Match": '"x"', "If-Modified-Since": "{date}"},
    {"If-None-Match": "{tag}", "If-Modified-Since": PAST},
    {"Range": "lines=0-1"},
    {"Range": "bytes=0-1, 9000-9001"},
]
SPELLINGS = """/ /?a /docs /docs/ /docs?a=%20&b /a%20dir /caf%C3%A9 /v1.2 /bare /bare/ /odd/ /none /none/ /A.TXT /a.txt/
/a.txt/b /a.txt? /a.txt?../x /a.txt;x /a.txt%20 /%61.txt /a%2etxt /caf%c3%a9.txt /caf\u00e9.txt /a+b.txt /[id].txt
//a.txt /docs//a.txt /docs// //docs /// //none /./a.txt /docs/../a.txt /docs/%2e%2e/a.txt /docs/. /../outside/a.txt
/docs%2Fa.txt /a.txt%00 /% /%zz /latest/ /latest/a.txt /absolute.txt /out/a.txt /docs/self/a.txt /.env /.git/config
/key.txt /code.txt /page.php /a%5Cb.txt /a%09b.txt /latin%E9.txt /a;b=c.txt"""

EDGES, ORIGINS = {"edge", "up", "release"}, {"up-origin", "release-origin"}
ALL, RELEASES = EDGES | ORIGINS, {"release", "release-origin"}
# This exception depends on whether the body arrives with the head.
SEVERAL_RANGES = "several ranges on a miss"

# Words of the manual, targets or ranges, servers, and their status.
EXCEPTIONS = [
    ("sensitive names, private keys, PHP code", "/.env /.git/config /env.txt /key.txt /code.txt", ALL, 404),
    ("a link out of the directory", "/out/a.txt /out.txt", ALL, 404),
    ("links that form a cycle", "/docs/self /docs/self/a.txt", RELEASES, 404),
    ("names that are not UTF-8", "/latin%E9.txt", RELEASES, 404),
    ("`*.php`", "/page.php", ALL, 404),
    ("an invalid path", "/docs%2Fa.txt /a%5Cb.txt /a%09b.txt /a.txt%00 /% /%zz", ALL, 404),
    ("`.` or `..`", "/./a.txt /docs/../a.txt /docs/%2e%2e/a.txt /docs/.", ORIGINS, 404),
    ("`.` or `..`", "/../outside/a.txt", ALL, 404),
    ("a malformed `Range`", "9-5 a-b -", ALL, 200),
    ("ranges that overlap or nearly touch", "0-1,5-6 0-5,3-8 0-,0-", ALL, 206),
    ("a range that ends beyond 64 bits", "0-99999999999999999999", ALL, 206),
]


@dataclasses.dataclass
class Case:
    target: str
    headers: dict = dataclasses.field(default_factory=dict)
    method: str = "GET"


def create_tree(root):
    others = [".env", ".git/config", "page.php", "a\\b.txt", "a\tb.txt", "latin\udce9.txt", "staff/a.txt"]
    names = [*NAMES, *others, "../outside/a.txt", *(f"type.{extension}" for extension in TYPES.split())]
    files = {name: b"/* %d */" % number for number, name in enumerate(names)}
    files |= {f"{size}.bin": random.Random(size).randbytes(size) for size in SIZES}
    files |= {"key.txt": b"-----BEGIN PRIVATE KEY-----\nMC4CAQAw\n", "code.txt": b"<?php $a;"}
    for name, content in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_bytes(content)
        os.utime(root / name, (1_600_000_000, 1_600_000_000))
    for name, target in (LINKS | {"absolute.txt": root / "a.txt"}).items():
        (root / name).symlink_to(target)


def list_cases():
    targets = [f"/{urllib.parse.quote(name)}" for name in [*NAMES, *LINKS]] + SPELLINGS.split() + ["/" + "x" * 300]
    targets += [f"/{size}.bin" for size in SIZES]
    cases = [Case(target, method=method) for target in targets for method in ["GET", "HEAD"]]
    cases += [Case(f"/type.{extension}") for extension in TYPES.split()]
    cases += [Case("/a.txt", {"Content-Length": "0"}, method) for method in ["POST", "PUT", "DELETE", "OPTIONS"]]
    cases.append(Case("/100.bin", {"Range": "bytes=0-0"}, "HEAD"))
    # The query makes the first request of each case a miss.
    for number, headers in enumerate([*CONDITIONS, *({"Range": f"bytes={text}"} for text in RANGES.split())]):
        cases += [Case(f"/{size}.bin?{number}", headers) for size in [0, 100, (16 << 10) + 1]]
    return cases


def find_exception(case, server, is_warm):
    """Returns the words of the manual and the expected status, if `server` differs for `case`."""
    if case.method == "HEAD" and "Range" in case.headers:
        return "`Range` with HEAD", 200
    failing = [{"If-Match": "W/{tag}"}, {"If-Match": '"x"'}, {"If-Unmodified-Since": PAST}]
    if server in EDGES and is_warm and case.headers in failing:
        return "`If-Match` or `If-Unmodified-Since` on a hit", 200
    subject = case.headers.get("Range", case.target).removeprefix("bytes=")
    if server in EDGES and not is_warm and "9000-9001" in subject and case.target.startswith("/16385."):
        return SEVERAL_RANGES, 200
    if subject == "0-99999999999999999999" and case.target.startswith("/0."):
        return "a range that ends beyond 64 bits", 200  # as for `0-`
    for words, subjects, servers, status in EXCEPTIONS:
        if subject in subjects.split() and server in servers and not (status == 206 and case.target.startswith("/0.")):
            return words, status
    return None, None
