"""Forwards the traffic between etcd's members: `python -m ... ADVERTISED:ACTUAL ...`, all ports.

A line on stdin isolates the member with that advertised port, and 0 ends the isolation. Each line
is echoed when it is in effect. A member names itself in the header `X-PeerURLs` of its requests.
"""

import asyncio
import contextlib
import re
import sys
from functools import partial

HOST = "127.0.0.1"


class Relay:
    """The open connections, and the member that is isolated."""

    def __init__(self) -> None:
        self._isolated = 0
        self._members: dict[asyncio.StreamWriter, set[int]] = {}

    def isolate(self, port: int) -> None:
        self._isolated = port
        for writer, members in self._members.items():
            if port in members:
                writer.transport.abort()

    async def forward(
        self,
        advertised: int,
        actual: int,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
    ) -> None:
        with contextlib.closing(writer), contextlib.suppress(OSError, asyncio.IncompleteReadError):
            members = self._members[writer] = {advertised}
            from_member, to_member = await asyncio.open_connection(HOST, actual)
            await asyncio.gather(
                self._copy(reader, to_member, members), self._copy(from_member, writer, members)
            )
        del self._members[writer]

    async def _copy(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, members: set[int]
    ) -> None:
        with contextlib.closing(writer):
            while data := await reader.read(1 << 16):
                members.update(map(int, re.findall(rb"(?i)\r\nX-PeerURLs: \S+:(\d+)\r\n", data)))
                if self._isolated in members:
                    return
                writer.write(data)
                await writer.drain()


async def main(pairs: list[str]) -> None:
    relay, commands = Relay(), asyncio.StreamReader()
    for pair in pairs:
        advertised, actual = map(int, pair.split(":"))
        await asyncio.start_server(partial(relay.forward, advertised, actual), HOST, advertised)
    loop = asyncio.get_running_loop()
    await loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(commands), sys.stdin)
    async for line in commands:
        relay.isolate(int(line))
        sys.stdout.write(f"isolated {int(line)}\n")
        sys.stdout.flush()


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1:]))
