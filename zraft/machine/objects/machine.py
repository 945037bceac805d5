"""Run a `Replicated` class as a state machine.

The state is not an instance of the class, but encoded rows. Each call gets a new, empty instance,
whose fields are decoded when the method first uses them. When the method has returned, whatever it
touched is encoded again, and only if all of that succeeds are the differences written. So a command
is atomic, a change deep inside a value is noticed, and a node that restored a snapshot hands its
methods exactly the same values as one that did not.

    snapshot   [format, version, {command: version}, digest], then chunks of [field, {key: value}]

A field that no command has changed is in neither digest nor snapshot. A newer class can therefore
add fields, and still agree with the older one.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from itertools import chain
from typing import Any
from zlib import crc32

import msgspec

from zraft.errors import ConfigError, DecodeError, LevelError, VersionError
from zraft.machine.apply import UNDONE, OnError
from zraft.machine.base import CommandError, Ctx, Steps, at_once
from zraft.machine.levels import ClassVersion
from zraft.machine.objects import calls
from zraft.machine.objects.classes import AnyMethod, in_force, methods_of, newest_version
from zraft.machine.objects.fields import fields_of, write
from zraft.machine.objects.rows import Rows
from zraft.machine.objects.values import MISFITS, to_bytes
from zraft.machine.objects.views import Changes
from zraft.wire import MAX_RESULT_BYTES
from zraft.wire_entry import pack, read

FORMAT = 1
CHUNK_ROWS = 500
CHUNK_BYTES = 256 << 10

_MASK = (1 << 64) - 1
_decode_header = msgspec.msgpack.Decoder(tuple[int, int, dict[str, int], int]).decode
_decode_chunk = msgspec.msgpack.Decoder(tuple[str, dict[bytes, bytes]]).decode


class _Lazy:
    """Loads a field into the instance's `__dict__`, where Python finds it from then on."""

    def __init__(self, name: str, load: Callable[[str], object]) -> None:
        self._name = name
        self._load = load

    def __get__(self, instance: object, owner: type) -> object:
        if instance is None:
            return self
        value = vars(instance)[self._name] = self._load(self._name)
        return value


class ObjectMachine:
    """See the module. Implements `StateMachine`, `RestoresInSteps` and `Versioned`."""

    def __init__(self, kind: type) -> None:
        """Start with the fields of a new object; ConfigError if the class cannot be replicated."""
        self.kind = kind
        self.version = 0
        self.newest_version = newest_version(kind)
        self._on_error: OnError | None = None
        if not [method.signature for method in methods_of(kind)]:  # which checks them all
            raise ConfigError(
                f"{kind.__name__} has no method that a client could call",
                try_="mark methods with @zraft.command or @zraft.query",
            )
        self._fields = fields_of(kind())
        self._initial = self._new_rows()
        self._changed: dict[str, Rows] = {}
        lazy = {name: _Lazy(name, self._load) for name in self._fields}
        self._lazy_kind = type(kind.__name__, (kind,), lazy)

    # Calls

    def apply(self, ctx: Ctx, command: bytes) -> bytes:
        """Run a command; see `StateMachine.apply`."""
        return self._call(ctx, command, writes=True)

    def query(self, ctx: Ctx, request: bytes) -> bytes:
        """Run a query; see `StateMachine.query`."""
        return self._call(ctx, request, writes=False)

    def _call(self, ctx: Ctx, body: bytes, *, writes: bool) -> bytes:
        version = self.version or self.newest_version
        try:
            name, needs, given = calls.decode_call(body)
            method = in_force(self.kind, version).get(name)
            if method is None or method.writes != writes or needs > version:
                return pack((calls.UNSUPPORTED, version))
            if not method.signature.required <= given.keys() <= method.signature.parameters.keys():
                return pack((calls.UNSUPPORTED, version))
            arguments = _arguments(method, given)
        except (*MISFITS, RecursionError):
            raise CommandError("not a call that fits the replicated class") from None
        instance: Any = object.__new__(self._lazy_kind)
        instance._zraft_call = ctx, version
        try:
            value = method.bind(instance, ctx)(**arguments)
        except (MemoryError, RecursionError):
            raise
        except Exception as error:  # noqa: BLE001  # it is the result of the call
            return self._raised(ctx, method, error)
        try:
            result = _returned(method, value)
            changes = self._changes(method, instance)
        except CommandError as defect:
            self._report(ctx, defect)
            raise
        for field, rows, changed in changes:
            write(rows, changed)
            self._changed[field] = rows
            self._initial.pop(field, None)
        return result

    def _raised(self, ctx: Ctx, method: AnyMethod, error: Exception) -> bytes:
        is_accident = calls.is_accident(error)
        if is_accident:
            self._report(ctx, error)
        # A query's result is not replicated, and a KeyError holds only the key.
        is_safe = not is_accident or not method.writes or type(error) is KeyError
        return calls.encode_error(error, with_details=is_safe)

    def report_to(self, on_error: OnError | None) -> None:
        """Say who hears of accidents, and of calls that were undone."""
        self._on_error = on_error

    def _report(self, ctx: Ctx, error: Exception) -> None:
        if self._on_error is not None:
            self._on_error(ctx, error)

    def _new_rows(self) -> dict[str, Rows]:
        return {name: field.new_rows() for name, field in self._fields.items()}

    def _rows(self, name: str) -> Rows:
        return self._changed[name] if name in self._changed else self._initial[name]

    def _load(self, name: str) -> object:
        return self._fields[name].load(self._rows(name))

    def _changes(self, method: AnyMethod, instance: object) -> list[tuple[str, Rows, Changes]]:
        """Encode what a method did; CommandError if it must not be written."""
        found = []
        for name, value in vars(instance).items():
            if name not in self._fields:
                raise _defect(method, f"set {name}, which is not a declared field")
            before = self._rows(name)
            try:
                rows, changes = self._fields[name].changes(before, value)
            except MISFITS as misfit:
                raise _defect(method, f"put a value of the wrong type into {name}") from misfit
            if changes or rows is not before:
                if not method.writes:
                    raise _defect(method, f"is a query, but changed {name}")
                found.append((name, rows, changes))
        return found

    # Versions: see `zraft.machine.levels.Versioned`

    def describe(self, number: int) -> ClassVersion:
        """Return which commands the installed class runs at a version."""
        methods = sorted(in_force(self.kind, number).items())
        return ClassVersion(number, {name: one.version for name, one in methods if one.writes})

    def raise_version(self, version: ClassVersion) -> None:
        """Put a version in force, unless it or a later one is."""
        if version.number > self.version:
            self._check(version)
            self.version = version.number

    def _check(self, version: ClassVersion) -> None:
        """Stop a node whose class would answer the log's commands differently from the others."""
        number, name = version.number, self.kind.__name__
        logged, own = version.commands.items(), self.describe(number).commands.items()
        if number > self.newest_version:
            why = f"the class on this host has version {self.newest_version}"
            try_ = "install the newer class on this host, then start the node again"
        elif missing := sorted(logged - own):
            command, since = missing[0]
            why = f"the class on this host does not run version {since} of {command} there"
            try_ = f'keep the old code: @command(name="{command}", version={since})'
        elif added := sorted(own - logged):
            why = f"the class on this host adds {added[0][0]} to that version"
            try_ = f"mark it as new: @command(version={max(self.newest_version, number + 1)})"
        else:
            return
        raise LevelError(f"the log needs version {number} of {name}", why=why, try_=try_)

    # The state

    def digest(self) -> int:
        """Return the hash of the current state."""
        return _digest(self.version, self._changed)

    def snapshot(self) -> Iterable[bytes]:
        """Return the current state in chunks; commands may be applied between two of them."""
        header = pack((FORMAT, *self.describe(self.version), self.digest()))
        fields = [_chunks(name, rows.freeze()) for name, rows in sorted(self._changed.items())]
        return chain([header], *fields)

    def restore(self, chunks: Iterable[bytes]) -> None:
        """Replace the state by a snapshot's. After an error the old state is unchanged."""
        at_once(self.restore_in_steps(chunks))

    def restore_in_steps(self, chunks: Iterable[bytes]) -> Steps[list[object]]:
        """See `RestoresInSteps`."""
        rest = iter(chunks)
        form, number, commands, digest = read(_decode_header, next(rest, b""), "a snapshot")
        if form > FORMAT:
            raise VersionError(
                f"a snapshot of an object has format {form}",
                why=f"this zraft reads formats up to {FORMAT}",
            )
        self._check(ClassVersion(number, commands))
        changed: dict[str, Rows] = {}
        for chunk in rest:
            name, rows = read(_decode_chunk, chunk, "a snapshot")
            write(changed.setdefault(name, Rows()), [*rows.items()])
            yield
        if _digest(number, changed) != digest:
            raise DecodeError("a snapshot's rows do not have the hash of its header")
        old = [piece for rows in self._changed.values() for piece in rows.pieces()]
        self._initial = self._new_rows()
        self._changed, self.version = changed, number
        return old


def _arguments(method: AnyMethod, given: dict[str, msgspec.Raw]) -> dict[str, Any]:
    arguments = {}
    for name, data in given.items():
        codec = method.signature.parameters[name]
        value = arguments[name] = codec.load(data)
        if not codec.is_scalar:
            to_bytes(value)  # refuses what is so deep that another node could not decode it
    return arguments


def _returned(method: AnyMethod, value: object) -> bytes:
    try:
        result = pack((calls.RETURNED, msgspec.Raw(method.signature.result.encode(value))))
    except MISFITS as misfit:
        raise _defect(method, "returned a value of the wrong type") from misfit
    if len(result) > MAX_RESULT_BYTES:
        raise _defect(method, f"returned more than {MAX_RESULT_BYTES} bytes")
    return result


def _defect(method: AnyMethod, what: str) -> CommandError:
    return CommandError(f"{UNDONE}{method.name} {what}")


def _digest(version: int, fields: dict[str, Rows]) -> int:
    digest = version
    for name, rows in fields.items():
        digest += (crc32(name.encode()) | 1) * (rows.digest + 1)
    return digest & _MASK


def _chunks(name: str, rows: Iterable[tuple[bytes, bytes]]) -> Iterator[bytes]:
    """Yield a field in at least one chunk. The cuts depend on the rows, not on their pages."""
    chunk: dict[bytes, bytes] = {}
    size_bytes = 0
    for key, value in rows:
        if len(chunk) >= CHUNK_ROWS or size_bytes >= CHUNK_BYTES:
            yield pack((name, chunk))
            chunk, size_bytes = {}, 0
        chunk[key] = value
        size_bytes += len(key) + len(value)
    yield pack((name, chunk))
