"""A mock replica for tests/packaging/join/run. It serves served.pem over plain HTTP, and logs all that clients send it.

impostor.py ADDRESS PORT CERTIFICATE KEY
"""

import socket
import ssl
import sys
from pathlib import Path

TLS_HANDSHAKE = b"\x16"

context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
context.load_cert_chain(sys.argv[3], sys.argv[4])
server = socket.create_server((sys.argv[1], int(sys.argv[2])))
while True:
    client, _ = server.accept()
    try:
        status, body = b"200 OK", Path("served.pem").read_bytes()
        if client.recv(1, socket.MSG_PEEK) == TLS_HANDSHAKE:
            client, status, body = context.wrap_socket(client, server_side=True), b"403 Forbidden", b""
        print(client.recv(65536), flush=True)
        client.sendall(b"HTTP/1.1 %s\r\nContent-Length: %d\r\n\r\n%s" % (status, len(body), body))
        while rest := client.recv(65536):
            print(rest, flush=True)
    except OSError as error:
        print(error, flush=True)
    client.close()
