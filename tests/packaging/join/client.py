"""Requests https://shop.example/ from each address until it is stopped, with a new connection each time.

The page is a number. It must be at least the one that the file `floor` had before the request. Every fault goes to
standard error, and progress to standard output.
"""

import http.client
import socket
import ssl
import sys
import threading
import time
from pathlib import Path

CONTEXT = ssl.create_default_context(cafile="root.pem")
newest = dict.fromkeys(sys.argv[1:], 0)
counts = dict.fromkeys(sys.argv[1:], 0)


def check_page(address):
    floor = int(Path("floor").read_text())
    connection = http.client.HTTPConnection("shop.example")
    plain = socket.create_connection((address, 443), 30)
    with CONTEXT.wrap_socket(plain, server_hostname="shop.example") as connection.sock:
        connection.request("GET", "/")
        response = connection.getresponse()
        body = response.read()
    if response.status != 200:
        raise ValueError(f"status {response.status}: {body}")
    if int(body) < floor:
        raise ValueError(f"purged page {int(body)} instead of {floor}: {response.getheader('cache-status')}")
    newest[address] = int(body)


def run_client(address):
    while True:
        try:
            check_page(address)
        except (OSError, ValueError, http.client.HTTPException) as error:
            print(f"{time.strftime('%T')} {address}: {error!r}", file=sys.stderr, flush=True)
        counts[address] += 1
        time.sleep(0.05)


for host in newest:
    threading.Thread(target=run_client, args=[host], daemon=True).start()
while True:
    time.sleep(0.2)
    print(f"got {min(newest.values())} from all\nsent {sum(counts.values())}", flush=True)
