"""An HTTP/2 client that repeats one request, so that its caller decides when each message is sent."""

import socket
import ssl

from servers import PATIENCE, Failed

PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
DATA, HEADERS, RST_STREAM, SETTINGS, GOAWAY, WINDOW_UPDATE = 0, 1, 3, 4, 7, 8
END_STREAM, ACK, END_HEADERS = 1, 1, 4
FIRST_DYNAMIC_INDEX = 62


def encode_frame(kind, flags, stream, payload=b""):
    return len(payload).to_bytes(3, "big") + bytes([kind, flags]) + stream.to_bytes(4, "big") + payload


def encode_string(text):
    """For up to 254 bytes (RFC 7541, section 5.2)."""
    return bytes([len(text)] if len(text) < 127 else [127, len(text) - 127]) + text.encode()


class Http2Client:
    """Like a browser, it adds the headers to the HPACK table once, and then sends their indices."""

    def __init__(self, server, path, headers):
        context = ssl.create_default_context(cafile=server.certificate.chain)
        context.set_alpn_protocols(["h2"])
        host, port = server.https.split(":")
        self.socket = context.wrap_socket(socket.create_connection((host, int(port)), PATIENCE), server_hostname=host)
        self.reader = self.socket.makefile("rb")
        window = encode_frame(WINDOW_UPDATE, 0, 0, (1 << 30).to_bytes(4, "big"))
        self.socket.sendall(PREFACE + encode_frame(SETTINGS, 0, 0) + window)
        start = b"\x82\x87\x04" + encode_string(path)  # GET, https
        headers = [(":authority", server.https), *headers]
        self.first = start + b"".join(b"\x40" + encode_string(name) + encode_string(value) for name, value in headers)
        self.later = start + bytes(0x80 | FIRST_DYNAMIC_INDEX + age for age in reversed(range(len(headers))))
        self.stream = 1

    def fetch_body(self):
        block = self.first if self.stream == 1 else self.later
        self.socket.sendall(encode_frame(HEADERS, END_STREAM | END_HEADERS, self.stream, block))
        self.stream += 2
        body = b""
        while head := self.reader.read(9):
            kind, flags, payload = head[3], head[4], self.reader.read(int.from_bytes(head[:3], "big"))
            if kind in (RST_STREAM, GOAWAY):
                break
            if kind == SETTINGS and not flags & ACK:
                self.socket.sendall(encode_frame(SETTINGS, ACK, 0))
            if kind == DATA:
                body += payload
            if kind in (DATA, HEADERS) and flags & END_STREAM:
                return body
        raise Failed("the server has ended the stream without a response")

    def close(self):
        self.reader.close()
        self.socket.close()
