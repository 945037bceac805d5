"""The replicated objects that live beside the key-value store, one for each class.

A node *loads* the classes that its settings name. A class is *in force* once a LEVEL entry has
named it, and only then is it part of the replicated state. So results, digests and snapshots never
depend on what else a node has loaded. A class is known by its name, without its module.

    snapshot   chunks of [format, class name, a chunk of its `ObjectMachine`], in the order of names
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from hashlib import blake2b
from itertools import groupby
from operator import attrgetter
from typing import TYPE_CHECKING, Any

import msgspec

from zraft.advice import suggest
from zraft.errors import DecodeError, LevelError, VersionError
from zraft.machine.apply import (
    OnError,
    apply_safely,
    query_safely,
    restore_safely,
    snapshot_safely,
)
from zraft.machine.base import CommandError, Ctx, Steps
from zraft.machine.hashing import weight_of
from zraft.machine.levels import WITH_OBJECTS, ClassVersion
from zraft.machine.limits import BatchStack
from zraft.machine.objects.addressed import (
    FENCED,
    NOT_A_CALL,
    decode_addressed,
    no_class,
    split_addressed,
)
from zraft.protocol.entries import pack, read

if TYPE_CHECKING:
    from zraft.machine.objects.machine import ObjectMachine

FORMAT = 1

_MASK = (1 << 64) - 1
_CHANGED_AT = attrgetter("changed_at")


class _Chunk(msgspec.Struct, array_like=True):
    format: int
    name: str
    data: bytes


_decode_chunk = msgspec.msgpack.Decoder(_Chunk).decode


@dataclass(slots=True)
class _InForce:
    """A class that is a part of the replicated state."""

    machine: ObjectMachine
    weight: int
    term: int = 0  # of the table's digest
    changed_at: int = 0


class ObjectTable:
    """The classes that a node has loaded, and the state of those that are in force."""

    def __init__(
        self,
        kinds: Iterable[type],
        on_error: OnError | None = None,
        durable: Mapping[str, Any] | None = None,
    ) -> None:
        """Start with no class in force. The classes must have different names.

        `durable` has the runners of those whose state is on disk, which outlive this table.
        """
        self._durable = durable or {}
        self.loaded: dict[str, ObjectMachine] = {
            kind.__name__: self._durable.get(kind.__name__) or _machine_of(kind) for kind in kinds
        }
        self.digest = 0
        """The hash of the classes in force; 0 if there are none."""
        self._on_error = on_error
        self._classes: dict[str, _InForce] = {}
        for machine in self.loaded.values():
            machine.report_to(on_error)
        self.set_level(WITH_OBJECTS)

    def set_level(self, number: int) -> None:
        """Pass on the level in force. No class runs below `WITH_OBJECTS`."""
        for machine in self.loaded.values():
            machine.level = max(number, WITH_OBJECTS)

    @property
    def versions(self) -> Mapping[str, int]:
        """The version of each class in force."""
        return {name: one.machine.version for name, one in self._classes.items()}

    def changed_at(self, name: str) -> int:
        """Return the last index at which a class may have changed; 0 if it is not in force."""
        return self._classes[name].changed_at if name in self._classes else 0

    @property
    def last_change_index(self) -> int:
        """The last index at which any class may have changed, or 0."""
        return max(map(_CHANGED_AT, self._classes.values()), default=0)

    def fingerprint(self) -> int:
        """Return a hash of the loaded classes' names, versions and types; 0 if there are none."""
        return fingerprint_of(self.loaded)

    # Entries and queries

    def raise_version(self, version: ClassVersion, ctx: Ctx) -> None:
        """Put a class, or its next version, in force; LevelError if this node cannot run it."""
        self._needed(version.name).raise_version(version, ctx)
        self.note_change(version.name, ctx.index)

    def apply(
        self, ctx: Ctx, command: bytes, created: Callable[[bytes], int], stack: BatchStack
    ) -> tuple[bool, bytes]:
        """Run an addressed command, as `apply_safely` does.

        Args:
            created: returns the revision that created a key of the store; 0 for a missing key.
        """
        try:
            _, encoded_name, call, fence_key, fence_token = split_addressed(command)
            name = encoded_name.decode()
        except msgspec.MsgspecError, UnicodeDecodeError:
            return False, NOT_A_CALL.encode()
        if (found := self._classes.get(name)) is None:
            return False, no_class(name, self._classes).encode()
        if fence_key and not 0 < fence_token == created(fence_key):
            return False, FENCED.encode()
        machine = found.machine
        guarded = name not in self._durable  # a runner guards the call itself
        if not guarded:
            self._durable[name].stack = stack.nested
        outcome = apply_safely(machine, ctx, call, self._on_error, guarded=guarded, stack=stack)
        self._note(found, ctx.index)
        return outcome

    def query(self, ctx: Ctx, request: bytes) -> tuple[bool, bytes]:
        """Answer an addressed query, as `query_safely` does."""
        try:
            name, call, _ = decode_addressed(request)
            machine = self._in_force(name)
        except CommandError as refusal:
            return False, str(refusal).encode()
        return query_safely(machine, ctx, call, self._on_error)

    def refusal(self, command: bytes) -> str | None:
        """Return why an addressed command would reach no class, or None."""
        try:
            self._in_force(decode_addressed(command).name)
        except CommandError as refusal:
            return str(refusal)
        return None

    def _in_force(self, name: str) -> ObjectMachine:
        if name not in self._classes:
            raise CommandError(no_class(name, self._classes))
        return self.loaded[name]

    def _needed(self, name: str) -> ObjectMachine:
        if name not in self.loaded:
            raise LevelError(
                f"the log needs the class {name}",
                why=f"it is not in machine.objects here ({', '.join(self.loaded) or 'empty'});"
                " no data was lost",
                try_=suggest("cluster up", object=f"MODULE:{name}", on="this host"),
            )
        return self.loaded[name]

    def note_change(self, name: str, index: int) -> None:
        """Update the digest after a class has changed, or has come into force."""
        new = _InForce(self.loaded[name], weight_of(name))
        self._note(self._classes.setdefault(name, new), index)

    def _note(self, found: _InForce, index: int) -> None:
        term = found.weight * (found.machine.digest() + 1)
        self.digest = (self.digest + term - found.term) & _MASK
        found.term, found.changed_at = term, index

    # Snapshots

    def freeze(self) -> Iterator[bytes]:
        """Return the classes in force in chunks; commands may be applied between two of them."""
        frozen = [(name, snapshot_safely(self.loaded[name])) for name in sorted(self._classes)]
        return (pack((FORMAT, name, data)) for name, chunks in frozen for data in chunks)

    def thawed(
        self, chunks: Iterable[bytes], index: int, *, is_held: bool = False, level: int = 0
    ) -> Steps[ObjectTable]:
        """Return a new table with the state of a snapshot at `index`. Only files change in place.

        Raises:
            DecodeError, VersionError: the chunks cannot be read.
            LevelError: this node lacks one of the classes, or cannot run its version.
        """
        kinds = [machine.kind for machine in self.loaded.values()]
        table = ObjectTable(kinds, self._on_error, self._durable)
        table.set_level(level)
        for machine in table.loaded.values():
            machine.is_held = is_held
        for name, group in groupby(map(_decoded, chunks), attrgetter("name")):
            if name in table._classes:
                raise DecodeError(f"a snapshot has the class {name} twice")
            yield from restore_safely(table._needed(name), (chunk.data for chunk in group))
            table.note_change(name, index)
        return table

    def pieces(self) -> list[object]:
        """Return the containers of the state, so that a node can free them one by one."""
        return [piece for machine in self.loaded.values() for piece in machine.pieces()]


def fingerprint_of(classes: Mapping[str, ObjectMachine]) -> int:
    """Return a hash of the names, versions and types of classes; 0 if there are none."""
    if not classes:
        return 0
    shapes = [(name, classes[name].shape()) for name in sorted(classes)]
    return int.from_bytes(blake2b(pack(shapes), digest_size=7).digest()) + 1


def _machine_of(kind: type) -> ObjectMachine:
    from zraft.machine.objects.machine import ObjectMachine  # a node without classes starts faster

    return ObjectMachine(kind)


def _decoded(data: bytes) -> _Chunk:
    chunk = read(_decode_chunk, data, "a snapshot's objects")
    if chunk.format > FORMAT:
        raise VersionError(
            f"a snapshot whose objects have format {chunk.format}",
            why=f"this zraft reads formats up to {FORMAT}",
        )
    return chunk
