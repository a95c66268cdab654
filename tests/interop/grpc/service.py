"""The gRPC server. Messages are plain bytes. It shares a process with the client, so cases can observe and pause it."""

import asyncio
import itertools

import grpc

ERROR_MESSAGE = "no such café: 100% sure"  # percent-encoded on the wire
TRAILERS = (("reason", "a b"), ("reason", "c"), ("detail-bin", bytes(range(256))))
MESSAGES = [b"first", b"", bytes(range(256)) * 400, *(b"%d" % number for number in range(50))]
PAUSES = {}


class Pause:
    """The place where one call waits in the server. The call names it in its metadata."""

    ids = itertools.count()

    def __init__(self):
        self.reached, self.released, self.cancelled = asyncio.Event(), asyncio.Event(), asyncio.Event()
        self.metadata = (("pause", str(next(self.ids))),)
        PAUSES[self.metadata[0][1]] = self


def find_pause(context):
    return PAUSES[dict(context.invocation_metadata())["pause"]]


async def wait_for_release(context):
    pause = find_pause(context)
    pause.reached.set()
    try:
        await pause.released.wait()
    except asyncio.CancelledError:
        pause.cancelled.set()
        raise


async def echo_message(request, context):
    await context.send_initial_metadata([item for item in context.invocation_metadata() if item[0].startswith("echo")])
    context.set_trailing_metadata(TRAILERS)
    return request


async def read_header(request, context):
    return ", ".join(value for name, value in context.invocation_metadata() if name == request.decode()).encode()


async def fail_call(request, context):
    if request == b"after headers":
        await context.send_initial_metadata((("started", "yes"),))
    await context.abort(grpc.StatusCode.NOT_FOUND, ERROR_MESSAGE, TRAILERS)


async def send_messages(_request, context):
    for message in MESSAGES:
        await context.write(message)


async def join_messages(requests, _context):
    return b"|".join([request async for request in requests])


async def send_with_pause(request, context):
    if request == b"after headers":
        await context.send_initial_metadata((("started", "yes"),))
    elif request == b"after a message":
        await context.write(b"before")
    await wait_for_release(context)
    await context.write(b"after")


async def echo_messages(requests, context):
    find_pause(context).reached.set()
    async for request in requests:
        await context.write(request)


async def echo_then_pause(_requests, context):
    await context.write(await context.read())
    await wait_for_release(context)


async def start_server(key, certificate):
    """Returns the server, its cleartext port and its TLS port."""
    methods = {
        "Echo": grpc.unary_unary_rpc_method_handler(echo_message),
        "Header": grpc.unary_unary_rpc_method_handler(read_header),
        "Fail": grpc.unary_unary_rpc_method_handler(fail_call),
        "List": grpc.unary_stream_rpc_method_handler(send_messages),
        "Watch": grpc.unary_stream_rpc_method_handler(send_with_pause),
        "Join": grpc.stream_unary_rpc_method_handler(join_messages),
        "Chat": grpc.stream_stream_rpc_method_handler(echo_messages),
        "Stall": grpc.stream_stream_rpc_method_handler(echo_then_pause),
    }
    handler = grpc.method_handlers_generic_handler("test.Test", methods)
    server = grpc.aio.server(handlers=[handler], options=[("grpc.so_reuseport", 0)])
    clear = server.add_insecure_port("127.0.0.1:0")
    tls = server.add_secure_port("127.0.0.1:0", grpc.ssl_server_credentials([(key, certificate)]))
    await server.start()
    return server, clear, tls
