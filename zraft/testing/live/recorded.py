"""Clients that record their operations for the linearizability checker.

A `Recording` collects the operations of several clients of one cluster. It covers requests for
single keys of the key-value store, which is what `zraft.testing.checker.linearizability` can check.
Any other kind of write is listed in `unjudged`, because it makes a verdict on the rest meaningless.
"""

from typing import Any, NamedTuple

from zraft import clock
from zraft.client.aio.client import AsyncClient
from zraft.client.sync.client import Client
from zraft.client.values.results import CallResult
from zraft.errors import RequestError
from zraft.machine.base import CommandError
from zraft.machine.kv.commands import (
    Cas,
    Compact,
    Delete,
    Get,
    Grant,
    Incr,
    Put,
    Renew,
    Set,
    decode_command,
    decode_query,
)
from zraft.machine.kv.results import (
    decode_cas_result,
    decode_delete_result,
    decode_get_result,
    decode_incr_result,
)
from zraft.protocol.client import Consistency, Flag
from zraft.testing.checker.history import Kind, Operation, Value

_MAX_DIGITS = 100  # more than `incr` supports; `int` refuses thousands


class Invocation(NamedTuple):
    """A recorded invocation that has no result yet."""

    process: str
    op: Kind
    key: str
    expected: Value | None
    value: Value | None
    invoke_ns: int


class Recording:
    """The single-key operations of all clients of a cluster, from its first request on."""

    def __init__(self) -> None:
        """Begin with an empty store."""
        self.operations: list[Operation] = []
        self.unjudged: set[str] = set()
        self._clients = 0

    def new_process(self) -> str:
        """Return a process name for a new client."""
        self._clients += 1
        return f"c{self._clients}"

    def begin(
        self, process: str, body: bytes, consistency: Consistency, flags: Flag
    ) -> Invocation | None:
        """Record an invocation; None unless it concerns the current value of a single key."""
        if flags != Flag.NONE or consistency is Consistency.STALE:
            return None
        try:
            asked = self._write(body) if consistency is Consistency.WRITE else self._read(body)
        except CommandError:
            return None  # the cluster refuses it, too
        if asked is None:
            return None
        op, key, expected, value = asked
        return Invocation(process, op, str(_decoded(key)), expected, value, clock.now_ns())

    def _read(self, body: bytes) -> tuple[Kind, bytes, Value | None, Value | None] | None:
        match decode_query(body):
            case Get(key), 0:
                return "get", key, None, None
            case _:
                return None  # a historical or range read, which is safe to omit

    def _write(self, body: bytes) -> tuple[Kind, bytes, Value | None, Value | None] | None:
        match command := decode_command(body):
            case Put(key, value):
                return "put", key, None, _decoded(value)
            case Delete(key):
                return "delete", key, None, None
            case Incr(key, by):
                return "incr", key, None, by
            case Cas(key, expect, value):
                return "cas", key, None if expect is None else _decoded(expect), _decoded(value)
            case Compact() | Grant() | Renew():  # these change no key
                return None
            case Set():
                self.unjudged.add("put with a ttl or a lease")
                return None
            case _:
                self.unjudged.add(type(command).__name__.lower())
                return None

    def end(self, asked: Invocation | None, outcome: CallResult | RequestError | None) -> None:
        """Record a result or an error. None means an interrupted call with an unknown outcome."""
        if asked is None:
            return
        if isinstance(outcome, CallResult):
            self._add(
                asked,
                status="ok",
                output=_output(asked, outcome.body),
                return_ns=clock.now_ns(),
                note={"node": outcome.node, "index": outcome.index, "term": outcome.term},
            )
        elif asked.op == "get" or (outcome is not None and not outcome.maybe_applied):
            self._add(asked, status="fail", return_ns=clock.now_ns())
        else:
            self._add(asked, status="unknown")

    def _add(self, asked: Invocation, **how: Any) -> None:
        self.operations.append(Operation(**asked._asdict(), **how))


def _decoded(data: bytes) -> Value:
    """Decode a value for the checker. Digits become an int, because `incr` can add to them."""
    text = data.decode(errors="backslashreplace")
    digits = text.removeprefix("-")
    is_digits = len(digits) <= _MAX_DIGITS and digits.isascii() and digits.isdigit()
    return int(text) if is_digits and str(int(text)) == text else text


def _output(asked: Invocation, body: bytes) -> Value | bool | None:
    match asked.op:
        case "get":
            item = decode_get_result(body).item
            return None if item is None else _decoded(item.value)
        case "incr":
            return decode_incr_result(body).value
        case "delete":
            return decode_delete_result(body).deleted > 0
        case "cas":
            return decode_cas_result(body).succeeded
        case _:
            return None


class RecordedClient(Client):
    """A `zraft.Client` that adds its calls to a `Recording`."""

    def __init__(self, cluster: str, recording: Recording, **options: Any) -> None:
        super().__init__(cluster, **options)
        self._recording = recording
        self._name = recording.new_process()

    def call(
        self, body: bytes, consistency: Consistency, *, flags: Flag = Flag.NONE, **how: Any
    ) -> CallResult:
        """Do what `Client.call` does, and record it."""
        asked = self._recording.begin(self._name, body, consistency, flags)
        outcome: CallResult | RequestError | None = None
        try:
            outcome = super().call(body, consistency, flags=flags, **how)
            return outcome
        except RequestError as error:
            outcome = error
            raise
        finally:
            self._recording.end(asked, outcome)


class AsyncRecordedClient(AsyncClient):
    """A `zraft.AsyncClient` that adds its calls to a `Recording`."""

    def __init__(self, cluster: str, recording: Recording, **options: Any) -> None:
        super().__init__(cluster, **options)
        self._recording = recording
        self._name = recording.new_process()

    async def call(
        self, body: bytes, consistency: Consistency, *, flags: Flag = Flag.NONE, **how: Any
    ) -> CallResult:
        """Do what `AsyncClient.call` does, and record it."""
        asked = self._recording.begin(self._name, body, consistency, flags)
        outcome: CallResult | RequestError | None = None
        try:
            outcome = await super().call(body, consistency, flags=flags, **how)
            return outcome
        except RequestError as error:
            outcome = error
            raise
        finally:
            self._recording.end(asked, outcome)
