#!/usr/bin/env python3
"""Measures the CPU time of commands at a tenth of their full size and at all of it, next to a peer where there is one.

    tests/bench/commands.py PROGRAM [OTHER_PROGRAM...] [--only seed,check] [--rounds 3]

A figure includes what the nodes of the local CDN do meanwhile, but not the origin, which is nginx. The rounds of the
programs are interleaved, and each gets a new cluster. Needs Linux, nginx, rsync and wget.
"""

import argparse
import contextlib
import http.client
import random
import resource
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import workloads
from peers import PEERS
from servers import Failed, family, free_port, nanoseconds, own_network, wait_until

ONE_EDGE = ["--regions", "fra", "--replicas", "1", "--direct"]


def read_cpu_seconds(cluster):
    """Of the commands that have ended, and of the processes of `cluster`."""
    nodes = sum(map(nanoseconds, family(cluster.pid))) / 1e9 if cluster else 0
    return nodes + sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])


def time_command(folder, *command, cluster=None, expect=""):
    before = read_cpu_seconds(cluster)
    ended = subprocess.run(list(map(str, command)), cwd=folder, capture_output=True, text=True)
    if ended.returncode or expect not in ended.stdout:
        raise Failed(f"{command}: {ended.stdout[-1000:]}{ended.stderr[-1000:]}")
    return read_cpu_seconds(cluster) - before


@contextlib.contextmanager
def start_cluster(program, folder, *options):
    command = [program, "up", "--port", "0", *options]
    cluster = subprocess.Popen(command, cwd=folder, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    try:
        wait_until("the cluster is ready", (folder / ".meridian/cluster.json").exists, processes=[cluster])
        yield cluster
    finally:
        cluster.terminate()
        cluster.wait()


@contextlib.contextmanager
def start_origin(folder, files):
    """Yields the URL of a site with this many files, which `folder/urls.txt` and `folder/links.txt` list."""
    origin = workloads.start_origin(Path(tempfile.mkdtemp(dir=folder)))
    try:
        url = f"http://{origin.address}"
        paths = write_site(origin.folder, files)
        (folder / "urls.txt").write_text("".join(f"{path}\n" for path in paths))
        (folder / "links.txt").write_text("".join(f"{url}{path}\n" for path in paths))
        yield url
    finally:
        origin.end()


def write_site(root, files):
    """Half of the files are linked pages of 4 kB, and each has an image of 4 kB. Returns their paths."""
    dice, text, paths = random.Random(1), workloads.generate_page(4000).decode(), ["/site.css"]
    text = text.replace("<a href=", "<b title=").replace("</a>", "</b>").rpartition("\n")[0]
    root.mkdir(exist_ok=True)
    (root / "site.css").write_text("body { margin: 0 }\n")
    pages = ["/index.html", *(f"/{number % 100}/page-{number}.html" for number in range(1, files // 2))]
    for number, page in enumerate(pages):
        image = f"/{number % 100}/image-{number}.png"
        links = "".join(f'<a href="{other}">more</a>' for other in pages[number * 4 + 1:number * 4 + 5])
        (root / image[1:]).parent.mkdir(exist_ok=True)
        (root / image[1:]).write_bytes(dice.randbytes(4000))
        (root / page[1:]).write_text(f'<link rel="stylesheet" href="/site.css"><img src="{image}">{links}{text}')
        paths += [page, image]
    return paths[:files]


def publish_first(program, folder, files):
    write_site(folder / "site", files)
    if not program:
        return time_command(folder, "rsync", "--archive", "--fsync", "site/", "copy")
    with start_cluster(program, folder, *ONE_EDGE) as cluster:
        return time_command(folder, program, "publish", "site", cluster=cluster)


def publish_again(program, folder, files):
    write_site(folder / "site", files)
    if not program:
        return time_command(folder, "find", "site", "-type", "f", "-exec", "sha256sum", "{}", "+")
    with start_cluster(program, folder, *ONE_EDGE) as cluster:
        time_command(folder, program, "publish", "site")
        (folder / "site/1/page-1.html").write_text("<p>changed</p>")
        return time_command(folder, program, "publish", "site", cluster=cluster)


def seed_list(program, folder, files):
    with start_origin(folder, files) as origin:
        if not program:
            return time_command(folder, "wget", "--quiet", "--force-directories", "--input-file", "links.txt")
        with start_cluster(program, folder, origin, *ONE_EDGE) as cluster:
            return time_command(folder, program, "seed", "--manifest", "urls.txt", cluster=cluster, expect="done")


def seed_crawl(program, folder, files):
    with start_origin(folder, files) as origin:
        if not program:
            return time_command(folder, "wget", "--quiet", "--recursive", "--level", "inf", origin)
        with start_cluster(program, folder, origin, *ONE_EDGE) as cluster:
            command = [program, "seed", "--crawl", "--max-pages", files]
            return time_command(folder, *command, cluster=cluster, expect="done")


def check_redirects(program, folder, count):
    rows = [(f"/old/article-{number}", f"/news/{number % 97}/article-{number}") for number in range(count)]
    if not program:
        table = "".join(f"{source} {target};\n" for source, target in rows)
        (folder / "nginx.conf").write_text(f"""user root; pid nginx.pid; events {{}} http {{
            access_log off; map_hash_max_size {count * 4}; map_hash_bucket_size 256;
            map $uri $target {{ {table} }} }}""")
        return time_command(folder, PEERS["nginx"].locate(), "-t", "-p", folder, "-c", "nginx.conf", "-e", "stderr")
    (folder / "redirects.csv").write_text("".join(f"{source},{target},301\n" for source, target in rows))
    (folder / "edge.toml").write_text("""name = "fra-1"\nregion = "fra"\nlisten = "127.0.0.1:8080"
        admin = "127.0.0.1:8081"
        [[site]]\nname = "shop"\ndefault = true\norigin = "http://127.0.0.1:8000"
        [[site.rule]]\nname = "moved"\nredirects_file = "redirects.csv"\n""")
    return time_command(folder, program, "check", "edge.toml")


def plan_load(program, folder, lines):
    """A day's log, in which the nth of `lines / 10` objects has 1/n of the first one's requests."""
    dice = random.Random(1)
    with (folder / "access.log").open("w") as log:
        for line in range(lines):
            number = int((lines / 10) ** dice.random())
            clock = time.strftime("%H:%M:%S", time.gmtime(line * 86_400 // lines))
            log.write(f'192.0.2.{dice.randrange(256)} - - [01/Aug/2026:{clock} +0000] "GET /items/{number}.html '
                      f'HTTP/1.1" 200 {1000 + number * 7919 % 50_000} "-" "Mozilla/5.0 (X11; Linux x86_64)"\n')
    return time_command(folder, program, "load", "plan", "access.log", "--ttl", "10m", expect="would be hits")


def report_outage(program, folder, count):
    urls = "".join(f"<url><loc>http://127.0.0.1/products/item-{number}</loc></url>\n" for number in range(count))
    (folder / "sitemap.xml").write_text(f"<urlset>{urls}</urlset>")
    with start_cluster(program, folder) as cluster:
        return time_command(folder, program, "outage", "--sitemap", "sitemap.xml", cluster=cluster)


def purge_list(program, folder, count):
    (folder / "urls.txt").write_text("".join(f"/products/item-{number}\n" for number in range(count)))
    with start_cluster(program, folder) as cluster:
        return time_command(folder, program, "purge", "--list", "urls.txt", "--wait", "effective", cluster=cluster)


def tune_site(program, folder, files):
    with start_origin(folder, files) as origin:
        port, before = free_port(), read_cpu_seconds(None)
        command = [program, "tune", origin, "--listen", f"127.0.0.1:{port}"]
        tune = subprocess.Popen(command, cwd=folder, text=True, stdin=subprocess.PIPE, stdout=subprocess.PIPE,
                                stderr=subprocess.STDOUT)
        if "private window" not in (line := tune.stdout.readline()):
            raise Failed(f"tune: {line}{tune.communicate()[0]}")
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port)) as browser:
            for path in (folder / "urls.txt").read_text().split():
                browser.request("GET", path, headers={"Accept": "text/html,*/*", "Cookie": "theme=dark"})
                browser.getresponse().read()
        output = tune.communicate("\n")[0]
        if tune.returncode:
            raise Failed(f"tune: {output}")
        return read_cpu_seconds(None) - before


def count_wake_ups(cluster):
    threads = (thread for pid in family(cluster.pid) for thread in Path(f"/proc/{pid}/task").iterdir())
    return sum(int((thread / "schedstat").read_text().split()[2]) for thread in threads)


def stay_idle(program, folder, seconds):
    with start_cluster(program, folder) as cluster:
        time.sleep(12)  # the threads that helped with the start end after 10 s
        wake_ups, before = count_wake_ups(cluster), read_cpu_seconds(cluster)
        time.sleep(seconds)
        print(f"{program}: {(count_wake_ups(cluster) - wake_ups) / seconds:.0f} wake-ups a second", file=sys.stderr)
        return read_cpu_seconds(cluster) - before


# For each job: its function, its sizes with their unit, and its peer.
JOBS = {
    "publish": (publish_first, (1_000, 10_000), "files", "rsync --fsync"),
    "publish-again": (publish_again, (1_000, 10_000), "files", "sha256sum"),
    "seed": (seed_list, (1_000, 10_000), "URLs", "wget"),
    "crawl": (seed_crawl, (400, 4_000), "files", "wget --recursive"),
    "check": (check_redirects, (10_000, 100_000), "redirects", "nginx -t"),
    "plan": (plan_load, (100_000, 1_000_000), "lines", None),
    "outage": (report_outage, (10_000, 100_000), "URLs", None),
    "purge": (purge_list, (1_000, 10_000), "URLs", None),
    "tune": (tune_site, (100, 1_000), "files", None),
    "idle": (stay_idle, (10,), "seconds", None),
}


def measure_job(name, programs, rounds):
    job, sizes, unit, peer = JOBS[name]
    for size in sizes:
        figures = {program: [] for program in [*programs, *([None] if peer else [])]}
        for _ in range(rounds):
            for program, times in figures.items():
                with tempfile.TemporaryDirectory(prefix="meridian-bench-") as folder:
                    try:
                        times.append(job(program, Path(folder), size))
                    except Failed:
                        if program in (programs[0], None):  # another version may lack the command
                            raise
        cells = [f"{statistics.median(times):.2f}" if times else "-" for times in figures.values()]
        print(f"{f'{name}, {size:,} {unit}':<32}", *(f"{cell:>8}" for cell in cells), peer or "", flush=True)


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("programs", nargs="+", type=lambda path: Path(path).resolve(), metavar="PROGRAM")
    parser.add_argument("--only", type=lambda names: names.split(","), default=list(JOBS), help=",".join(JOBS))
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    if unknown := set(options.only) - set(JOBS):
        parser.error(f"there is no job {unknown.pop()}")
    if not (PEERS["nginx"].locate() and shutil.which("rsync") and shutil.which("wget")):
        parser.error("it needs rsync, wget, and the nginx of `tests/bench/run --install`")
    own_network()
    print("CPU seconds of each program, then of the peer")
    for name in options.only:
        measure_job(name, options.programs, options.rounds)


if __name__ == "__main__":
    try:
        main()
    except Failed as failure:
        sys.exit(f"tests/bench/commands.py: {failure}")
