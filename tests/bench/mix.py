"""A realistic mix: a real trace from a cold cache, over TLS and HTTP/2, with compression, access log and disk."""

import concurrent.futures
import csv
import http.client
import os
import pathlib
import re
import ssl
import time
import urllib.parse

import clients
import measures
from servers import PATIENCE, Failed, wait_until

TRACE = "nasa_1995-08-01.csv"
CONNECTIONS, STREAMS = 16, 4


def read_paths():
    """The paths for each connection. A client of the trace stays on one."""
    trace = pathlib.Path(os.environ.get("MERIDIAN_TRACES", "")) / TRACE
    if not trace.is_file():
        raise Failed(f"the row `mix` needs {TRACE} in the folder MERIDIAN_TRACES")
    paths = [[] for _ in range(CONNECTIONS)]
    with trace.open() as lines:
        for line in csv.DictReader(lines):
            key = urllib.parse.quote(line["key"].replace("//", "/"))
            paths[int(line["client"]) % CONNECTIONS].append(f"/{line['size']}/{{round}}{key}")
    return paths


def check_compression(server, _options):
    def is_compressed():
        connection.request("GET", "/8192/check.html", headers={"Accept-Encoding": "gzip"})
        response = connection.getresponse()
        return len(response.read()) < 4096 and response.headers["Content-Encoding"] == "gzip"

    context = ssl.create_default_context(cafile=server.certificate.chain)
    connection = http.client.HTTPSConnection(server.https, timeout=PATIENCE, context=context)
    wait_until("the response is compressed", is_compressed, pause=0.005)
    connection.close()


@measures.cost
def replay_trace(server, _options):
    name = f"{time.monotonic_ns():x}"  # each round has URLs of its own

    def replay(number, paths):
        urls = server.folder / f"urls-{number}"
        urls.write_text("".join(f"https://{server.https}{path.format(round=name)}\n" for path in paths))
        output = clients.on_client_core("h2load", f"-m{STREAMS}", f"-n{len(paths)}", "-i", urls,
                                        "-H", "accept-encoding: gzip")
        if f" {len(paths)} 2xx" not in output or "protocol: h2" not in output:
            raise Failed(f"{server.name}: {output}")
        return int(re.search(r"\((\d+)\) data", output)[1])

    paths, before = read_paths(), measures.count_origin_requests(server)
    with concurrent.futures.ThreadPoolExecutor(CONNECTIONS) as pool:
        sent = sum(pool.map(replay, range(CONNECTIONS), paths))
    time.sleep(0.5)  # background work counts, too
    wait_until("the disk is written", server.is_written, 1800, pause=0.005)
    requests, misses = sum(map(len, paths)), measures.count_origin_requests(server) - before
    return {"requests": requests, "more": {"% misses": misses / requests * 100, "kB each": sent / requests / 1e3}}
