"""HTTP/3 by aioquic: a page, a large body, a client that moves from port to port, and one that returns with early data.

    python http3.py PORT AUTHORITY.pem PAGE LARGE

Prints what it saw as JSON. The server has to be at 127.0.0.1, with a certificate for localhost.
"""

import asyncio
import hashlib
import json
import sys
from dataclasses import replace

from aioquic.asyncio.protocol import QuicConnectionProtocol
from aioquic.h3.connection import H3_ALPN, H3Connection
from aioquic.h3.events import DataReceived, HeadersReceived
from aioquic.quic.configuration import QuicConfiguration
from aioquic.quic.connection import QuicConnection
from aioquic.quic.events import ConnectionTerminated, HandshakeCompleted

LIMIT = 30  # seconds for one answer
MOVES = 10
EARLY = 0xFFFFFFFF  # the only size of early data that QUIC has (RFC 9001, section 4.6.1)


class Client(QuicConnectionProtocol):
    def __init__(self, quic):
        super().__init__(quic)
        self.http = H3Connection(quic)
        self.handshake = None
        self.open = {}

    def quic_event_received(self, event):
        if isinstance(event, HandshakeCompleted):
            self.handshake = event
        if isinstance(event, ConnectionTerminated):
            for _, _, ended in self.open.values():
                ended.set_exception(ConnectionError(f"{event.error_code:#x} {event.reason_phrase}"))
            self.open.clear()
        for came in self.http.handle_event(event):
            if isinstance(came, (HeadersReceived, DataReceived)) and came.stream_id in self.open:
                fields, body, ended = self.open[came.stream_id]
                if isinstance(came, HeadersReceived):
                    fields.update((name.decode(), value.decode()) for name, value in came.headers)
                else:
                    body.extend(came.data)
                if came.stream_ended:
                    del self.open[came.stream_id]
                    ended.set_result(None)

    async def ask(self, path):
        fields, body, ended = {}, bytearray(), asyncio.get_running_loop().create_future()
        stream = self._quic.get_next_available_stream_id()
        self.open[stream] = (fields, body, ended)
        head = {":method": "GET", ":scheme": "https", ":authority": "localhost", ":path": path}
        encoded = [(name.encode(), value.encode()) for name, value in head.items()]
        self.http.send_headers(stream, encoded, end_stream=True)
        self.transmit()
        await asyncio.wait_for(ended, LIMIT)
        return {
            "status": int(fields[":status"]),
            "fields": fields,
            "length": len(body),
            "sha256": hashlib.sha256(body).hexdigest(),
        }


async def at_new_port(client):
    """Binds a socket of its own: the client goes on there."""
    loop = asyncio.get_running_loop()
    transport, _ = await loop.create_datagram_endpoint(lambda: client, local_addr=("127.0.0.1", 0))
    return transport


async def main(port, authority, page, large):
    configuration = QuicConfiguration(alpn_protocols=H3_ALPN, server_name="localhost")
    configuration.load_verify_locations(authority)
    tickets = []

    def client():
        return Client(QuicConnection(configuration=configuration, session_ticket_handler=tickets.append))

    first = client()
    transport = await at_new_port(first)
    first.connect(("127.0.0.1", port))
    await asyncio.wait_for(first.wait_connected(), LIMIT)
    seen = {"page": await first.ask(page), "large": await first.ask(large), "moved": []}
    for _ in range(MOVES):
        transport.close()
        transport = await at_new_port(first)
        seen["moved"].append((await first.ask(page))["status"])
    seen["offered"] = [ticket.max_early_data_size for ticket in tickets]
    first.close()

    # As if the ticket allowed it.
    configuration.session_ticket = replace(tickets[-1], max_early_data_size=EARLY)
    second = client()
    await at_new_port(second)
    second.connect(("127.0.0.1", port), transmit=False)
    seen["returned"] = await second.ask(page)
    seen["resumed"] = second.handshake.session_resumed
    seen["early"] = second.handshake.early_data_accepted
    second.close()
    json.dump(seen, sys.stdout)


asyncio.run(main(int(sys.argv[1]), *sys.argv[2:]))
