"""The messages between a node and its worker: MessagePack, each after its length in four bytes.

node → worker   `Setup`, then one `Job` at a time. A nil cancels the job, if it still runs
worker → node   `Hello`, then one `Outcome` for each job
"""

import socket
from contextlib import suppress

import msgspec

from zraft.machine.database.file_pins import Answer
from zraft.protocol.entries import pack

_LENGTH_BYTES = 4
_READ_BYTES = 256 << 10


class Setup(msgspec.Struct, frozen=True, array_like=True):
    """What the worker has to import."""

    search_path: list[bytes]
    classes: dict[str, str]  # `package.module:Class`, by the name that a job has
    imports_for_each_run: bool = False
    directory: str = ""  # the setting `machine.directory`

    @property
    def modules(self) -> list[str]:
        """The names of the modules that define the classes."""
        return [path.partition(":")[0] for path in self.classes.values()]


class Hello(msgspec.Struct, frozen=True, array_like=True):
    """What the worker has imported, or why it could not."""

    version: str  # of zraft
    build: dict[str, str]
    error: str = ""
    can_fork: bool = True  # False if the import has started threads, which a fork would lack


class Outcome(msgspec.Struct, frozen=True, array_like=True):
    """How a run has ended."""

    answer: Answer | None  # None if its process has ended without one
    elapsed_ns: int = 0  # in the query itself
    pid: int = 0
    exit_code: int = 0


class Channel:
    """One end of the connection. Its methods wait only if it `is_blocking`."""

    def __init__(self, connection: socket.socket, *, is_blocking: bool) -> None:
        connection.setblocking(is_blocking)  # a user's module may have set a default timeout
        self.socket = connection
        self.unsent = bytearray()
        self._received = bytearray()

    @property
    def has_received(self) -> bool:
        """Whether a part of the next message has been read from the socket already."""
        return bool(self._received)

    def send(self, message: msgspec.Struct | None) -> None:
        """Queue a message, and `flush`."""
        data = pack(message)
        self.unsent += len(data).to_bytes(_LENGTH_BYTES) + data
        self.flush()

    def flush(self) -> None:
        """Send as much as the socket takes. If the other end has gone, `receive` reports that."""
        with suppress(BlockingIOError, ConnectionError):
            while self.unsent:
                del self.unsent[: self.socket.send(self.unsent)]

    def receive(self) -> bytes | None:
        """Return the next message if all of it has arrived; EOFError if the other end has gone."""
        received = self._received
        while len(received) < (end := _LENGTH_BYTES + int.from_bytes(received[:_LENGTH_BYTES])):
            try:
                data = self.socket.recv(_READ_BYTES)
            except BlockingIOError:
                return None
            except ConnectionError:
                raise EOFError from None
            if not data:
                raise EOFError
            received += data
        message = bytes(received[_LENGTH_BYTES:end])
        del received[:end]
        return message
