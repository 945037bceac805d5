"""The HTTP server answers a probe however many other connections there are."""

import asyncio
import contextlib
import socket

import pytest
from starlette.applications import Starlette
from starlette.responses import PlainTextResponse, StreamingResponse
from starlette.routing import Route

from zraft.web import server

PATIENCE_S = 20


async def endless():
    """Yield one line and never end, as the dashboard's stream does."""
    yield b"first\n"
    await asyncio.Event().wait()


APP = Starlette(
    routes=[
        Route("/live", lambda _request: PlainTextResponse("yes")),
        Route("/events", lambda _request: StreamingResponse(endless())),
    ]
)


@contextlib.asynccontextmanager
async def serving():
    """Run the server; yield a function that connects, sends bytes and returns the reader.

    Given a reader, the function sends on that connection.
    """
    writers = {}

    async def send(data, reader=None):
        if reader is None:
            reader, writer = await asyncio.open_connection(*listener.getsockname())
            writers[reader] = writer
        writers[reader].write(data)
        return reader

    running = server.HttpServer(APP)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        task = asyncio.create_task(running.serve(sockets=[listener]))
        try:
            async with asyncio.timeout(PATIENCE_S):
                yield send
        finally:
            for writer in writers.values():
                writer.close()
            running.should_exit = True
            running._exiting.set()
            await task


def get(path):
    """Return a request."""
    return f"GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n".encode()


async def is_closed(reader):
    """Wait for the end of a connection on which nothing more is sent."""
    with contextlib.suppress(ConnectionResetError):
        return await reader.read() == b""
    return True


@pytest.mark.slow
@pytest.mark.parametrize("sent", [b"", b"GET /live HTTP/1.1\r\nHo", get("/events")])
def test_a_probe_is_answered_despite_many_open_connections(sent):
    """Of connections that are silent, stuck in a request, or streaming."""

    async def scenario():
        async with serving() as send:
            for _ in range(server.MAX_CONNECTIONS + 50):
                await send(sent)
            assert await (await send(get("/live"))).readline() == b"HTTP/1.1 200 OK\r\n"

    asyncio.run(scenario())


def test_idle_connections_make_room_before_a_stream_does(monkeypatch):
    """Although the stream is older."""
    monkeypatch.setattr(server, "MAX_CONNECTIONS", 2)
    monkeypatch.setattr(server, "FIRST_REQUEST_S", 2 * PATIENCE_S)

    async def scenario():
        async with serving() as send:
            stream = await send(get("/events"))
            await stream.readuntil(b"first\n\r\n")
            idle = await send(b"")
            await send(b"")
            assert await is_closed(idle)
            assert not stream.at_eof()

    asyncio.run(scenario())


def test_a_connection_without_a_request_is_closed(monkeypatch):
    """The server of uvicorn would keep it for ever."""
    monkeypatch.setattr(server, "FIRST_REQUEST_S", 0.01)

    async def scenario():
        async with serving() as send:
            assert await is_closed(await send(b"GET /"))

    asyncio.run(scenario())


@pytest.mark.parametrize("count", [5, 40])
def test_only_the_oldest_connections_beyond_the_limit_are_closed(monkeypatch, count):
    monkeypatch.setattr(server, "MAX_CONNECTIONS", 4)
    monkeypatch.setattr(server, "FIRST_REQUEST_S", 2 * PATIENCE_S)

    async def scenario():
        async with serving() as send:
            readers = [await send(b"") for _ in range(count)]
            assert all([await is_closed(reader) for reader in readers[:-4]])
            for reader in readers[-4:]:
                await send(get("/live"), reader)
                assert await reader.readline() == b"HTTP/1.1 200 OK\r\n"

    asyncio.run(scenario())
