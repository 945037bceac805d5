"""Slow disks and long round trips, made outside the program that suffers them."""

import asyncio
import contextlib
import subprocess
import threading
from collections.abc import Iterator, Sequence
from functools import partial

SYNCS = "fsync,fdatasync"


@contextlib.contextmanager
def slow_syncs(pids: Sequence[int], delay_ms: int) -> Iterator[None]:
    """Let strace hold each sync of these processes for this long."""
    with contextlib.ExitStack() as stack:
        for pid in pids:
            command = ["strace", "-f", "-o", "/dev/null", "-p", str(pid), "-e", f"trace={SYNCS}"]
            command += ["-e", f"inject={SYNCS}:delay_exit={1000 * delay_ms}"]
            tracer = stack.enter_context(subprocess.Popen(command, stderr=subprocess.PIPE))
            stack.callback(tracer.kill)
            said = tracer.stderr.readline()
            assert b"attached" in said, said
        yield


class Relay:
    """Passes tcp on, and holds all bytes for half a round trip. A new connection costs a whole."""

    def __init__(self) -> None:
        self.round_trip_ms = 0
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever)
        self._thread.start()
        self._servers: list[asyncio.Server] = []

    def add(self, address: str, target: str, port: int) -> str:
        """Pass a port of `address` to the same port of `target`; return the relay's HOST:PORT."""
        start = asyncio.start_server(partial(self._serve, target, port), address, port)
        self._servers.append(asyncio.run_coroutine_threadsafe(start, self._loop).result())
        return f"{address}:{port}"

    def close(self) -> None:
        """End all connections, and the thread."""
        asyncio.run_coroutine_threadsafe(self._end(), self._loop).result()
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()

    async def _end(self) -> None:
        for server in self._servers:
            server.close()
        others = asyncio.all_tasks() - {asyncio.current_task()}
        for task in others:
            task.cancel()
        await asyncio.gather(*others, return_exceptions=True)

    async def _serve(
        self, target: str, port: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        with contextlib.closing(writer), contextlib.suppress(OSError, asyncio.CancelledError):
            await asyncio.sleep(self.round_trip_ms / 1000)
            far_reader, far_writer = await asyncio.open_connection(target, port)
            with contextlib.closing(far_writer):
                await asyncio.gather(self._copy(reader, far_writer), self._copy(far_reader, writer))

    async def _copy(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        def deliver(data: bytes) -> None:
            if not writer.is_closing():
                writer.write(data)

        with contextlib.closing(writer):
            while data := await reader.read(1 << 16):
                self._loop.call_later(self.round_trip_ms / 2000, deliver, data)
            await asyncio.sleep(self.round_trip_ms / 2000)
