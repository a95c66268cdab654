"""The client side of each case."""

import asyncio
import random

import grpc
from service import ERROR_MESSAGE, MESSAGES, TRAILERS, Pause
from support import Failed

SILENT_STREAMS = 45  # more than the failures or slow calls that open a breaker


def expect(what, actual, expected):
    if actual != expected:
        raise Failed(f"{what}: got {actual!r:.200}, expected {expected!r:.200}")


async def expect_status(call, code=grpc.StatusCode.OK, message=""):
    expect("status", (await call.code(), await call.details() or ""), (code, message))


async def expect_message(call, expected):
    message = await call.read()
    if message is grpc.aio.EOF:
        await expect_status(call)
    expect("message", message, expected)


async def expect_end(call):
    await expect_message(call, grpc.aio.EOF)


async def expect_trailers(call):
    # In a trailers-only response, the headers that proxies add are among the trailers.
    names = dict(TRAILERS)
    expect("trailers", tuple(item for item in await call.trailing_metadata() if item[0] in names), TRAILERS)


async def expect_error(call):
    await expect_status(call, grpc.StatusCode.NOT_FOUND, ERROR_MESSAGE)
    await expect_trailers(call)


async def wait_during_call(call, event):
    """Waits for the event, and fails at once if the call ends first."""
    waits = [asyncio.create_task(event.wait()), asyncio.create_task(call.code())]
    try:
        await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)
        if call.done():
            raise Failed(f"the call ended early: {await call.code()}: {await call.details()}")
    finally:
        waits[0].cancel()


async def exchange_message(call, message):
    await call.write(message)
    await expect_message(call, message)


async def check_unary(channel, message=b"hello"):
    metadata = {"echo": "text", "echo-bin": b"\0\xff\n"}
    call = channel.unary_unary("/test.Test/Echo")(message, metadata=tuple(metadata.items()))
    expect("message", await call, message)
    expect("headers", {name: value for name, value in await call.initial_metadata() if name in metadata}, metadata)
    await expect_trailers(call)


async def check_large_unary(channel):
    await check_unary(channel, random.Random(1).randbytes(3_000_000))


async def check_error(channel):
    call = channel.unary_unary("/test.Test/Fail")(b"after headers")
    await expect_error(call)
    expect("header", (await call.initial_metadata()).get("started"), "yes")


async def check_trailers_only(channel):
    await expect_error(channel.unary_unary("/test.Test/Fail")(b""))


async def check_server_stream(channel):
    call = channel.unary_stream("/test.Test/List")(b"")
    for message in MESSAGES:
        await expect_message(call, message)
    await expect_end(call)


async def check_client_stream(channel):
    expect("message", await channel.stream_unary("/test.Test/Join")(iter(MESSAGES)), b"|".join(MESSAGES))


async def check_lockstep(channel):
    call = channel.stream_stream("/test.Test/Chat")(metadata=Pause().metadata)
    for message in MESSAGES:
        await exchange_message(call, message)
    await call.done_writing()
    await expect_end(call)


async def cancel_call(call, pause):
    await wait_during_call(call, pause.reached)
    call.cancel()
    await pause.cancelled.wait()


async def check_early_cancellation(channel):
    pause = Pause()
    await cancel_call(channel.unary_stream("/test.Test/Watch")(b"", metadata=pause.metadata), pause)


async def check_stream_cancellation(channel):
    pause = Pause()
    call = channel.unary_stream("/test.Test/Watch")(b"after a message", metadata=pause.metadata)
    await expect_message(call, b"before")
    await cancel_call(call, pause)


async def check_bidirectional_cancellation(channel):
    pause = Pause()
    call = channel.stream_stream("/test.Test/Stall")(metadata=pause.metadata)
    await exchange_message(call, b"before")
    await cancel_call(call, pause)


async def check_shield(channel):
    hops = (await channel.unary_unary("/test.Test/Header")(b"cdn-loop")).decode()
    expect(f"hops in CDN-Loop: {hops}", len(hops.split(",")), 2)


# Each of the following starts calls, and returns a function that completes them after the silence.


async def open_server_stream(channel, when):
    pause = Pause()
    call = channel.unary_stream("/test.Test/Watch")(when, metadata=pause.metadata)
    await wait_during_call(call, pause.reached)
    if when == b"after headers":
        expect("header", (await call.initial_metadata()).get("started"), "yes")
    elif when == b"after a message":
        await expect_message(call, b"before")

    async def finish_call():
        pause.released.set()
        await expect_message(call, b"after")
        await expect_end(call)

    return finish_call


async def open_bidirectional(channel, messages):
    pause = Pause()
    call = channel.stream_stream("/test.Test/Chat")(metadata=pause.metadata)
    await wait_during_call(call, pause.reached)
    for message in messages:
        await exchange_message(call, message)

    async def finish_call():
        if call.done():
            await expect_status(call)
        await exchange_message(call, b"after")
        await call.done_writing()
        await expect_end(call)

    return finish_call


async def open_many_streams(channel):
    moments = [b"", b"after headers", b"after a message"]
    finishers = [await open_server_stream(channel, moments[number % 3]) for number in range(SILENT_STREAMS)]

    async def finish_calls():
        for finish_call in finishers:
            await finish_call()

    return finish_calls


CASES = {
    "unary": check_unary,
    "unary, 3 MB": check_large_unary,
    "error with a message and trailers": check_error,
    "trailers-only error": check_trailers_only,
    "server streaming": check_server_stream,
    "client streaming": check_client_stream,
    "bidirectional in lockstep": check_lockstep,
    "cancellation before the headers": check_early_cancellation,
    "cancellation of a server stream": check_stream_cancellation,
    "cancellation of a bidirectional call": check_bidirectional_cancellation,
}
SILENT_CASES = {
    "server stream, silent before the headers": lambda channel: open_server_stream(channel, b""),
    "server stream, silent before the first message": lambda channel: open_server_stream(channel, b"after headers"),
    "server stream, silent between messages": lambda channel: open_server_stream(channel, b"after a message"),
    "bidirectional, silent before the first response": lambda channel: open_bidirectional(channel, []),
    "bidirectional, silent after the first response": lambda channel: open_bidirectional(channel, [b"before"]),
    f"{SILENT_STREAMS} silent streams": open_many_streams,
}
