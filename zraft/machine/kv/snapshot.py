"""The store's snapshot format, with a copy-on-write view to write it and a reader to restore it.

A snapshot is one stream of MessagePack values: first the header, then the items in key order, and
from format 2 on the history and the leases. It is cut into chunks of `CHUNK_BYTES`, also in the
middle of a value, and a reader accepts chunks of any size.

    header   [format, revision, state_sum, keys]
    item     [key, value, create_revision, mod_revision, version, lease]
    history  [compacted, blocks, revisions, age_ms, history_bytes, max_bytes]; in format 4, which
             only a store with a raised limit has, also `txn_operations`. Then each block:
             [first revision, began_ms, changes], then each change: [revision, key],
             followed by the replaced item, if it is retained:
             [revision, key, value, create_revision, mod_revision, version, lease]
    leases   [number of leases], then each: [lease, ttl_ms, ends_ms, kind]. Leases from below
             level 5 have no kind. The format is at least 3 if any lease has one

Creating the view freezes it at no cost. The store may change in any way between two chunks: the
first time that a key changes, the store passes the old item to the view (`keep`), unless the view
has already written that key. So a view only uses memory for what changes while it is read. The
history's blocks are append-only, and the view lets go of each one once it has written it.
"""

from collections import deque
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from itertools import chain
from operator import itemgetter, lt
from typing import Annotated, Any, NamedTuple

import msgpack
import msgspec

from zraft.errors import DecodeError, VersionError
from zraft.machine.base import Steps
from zraft.machine.kv.history import Block, Bounds, Columns, History
from zraft.machine.kv.items import Items, Stored, to_item, to_stored, unpack_item
from zraft.machine.kv.key_order import KeyOrder
from zraft.machine.kv.leases import LeaseKind, Leases
from zraft.machine.kv.sharing import OldState
from zraft.machine.table import PARTS, Table
from zraft.protocol.entries import MAX_FRAME_BYTES, MAX_U64

FORMAT = 4
WITHOUT_TXN_LIMIT = 3  # the format of level 5
WITHOUT_KINDS = 2  # the format of level 4
WITHOUT_HISTORY = 1  # the format below level 4
CHUNK_BYTES = 64 << 10
KEYS_PER_STEP = 128  # examined in one step

Row = tuple[bytes, bytes, int, int, int, int]
"""A key and its item, without the hash."""

Fields = Sequence[object]
"""One value of a snapshot, before it is packed."""

END_OF_STEP: Fields = ()
"""Not a value: it follows work that has used up a step."""

_pack_into = msgspec.msgpack.Encoder().encode_into
_NOT_NATURAL = "a snapshot holds something that is not a natural number"
_END = -1  # as an offset: append to the buffer
_KEY = itemgetter(0)  # of a row
_Natural = Annotated[int, msgspec.Meta(ge=0)]
_Rows = list[tuple[bytes, bytes, _Natural, _Natural, _Natural, _Natural]]


class Header(NamedTuple):
    """The first value of a snapshot."""

    format: int
    revision: int
    state_sum: int
    keys: int


class FrozenView:
    """An iterator over a snapshot's chunks. Read it to its end or drop it to free its memory.

    Each step takes a bounded time, whatever the store did in the meantime. If a step had to skip
    many keys, its chunk is empty: the next one is not ready yet.
    """

    def __init__(
        self, header: Header, items: Items, keys: KeyOrder, history: History | None, leases: Leases
    ) -> None:
        self._items = items
        self._keys = keys
        self._blocks = deque[Block]()  # of the history, until they are written
        self._others: Iterator[Fields] = iter(())  # what follows the items
        if history is not None:
            self._others = chain(_history_values(history, self._blocks), lease_values(leases))
        self._kept: Table[Stored | None] = Table()  # old items; None: the key did not exist
        self._deleted = KeyOrder()  # those of their keys that may be gone from `keys`
        self._written = b""  # every key up to here is in a chunk; no key is empty
        self._has_keys = True
        self._stride = KEYS_PER_STEP  # keys to fetch for a step; few large values fill a chunk
        self._done = False
        self._buffer = bytearray()
        _pack_into(header, self._buffer)

    def keep_replaced(self, key: bytes, old: Stored | None) -> None:
        """Do what `keep` does, in less time, for a key that stays in the store."""
        if self._has_keys and key > self._written:
            self._kept.part(key).setdefault(key, old)

    def keep(self, keys: Sequence[bytes], olds: Sequence[Stored | None]) -> None:
        """Save the items of sorted keys before they are deleted. Only the first change counts."""
        if not self._has_keys:
            return
        new: list[bytes] = []
        for key, old in zip(keys, olds, strict=True):
            if key > self._written:
                kept = self._kept.part(key)
                if key not in kept or key not in self._deleted:
                    new.append(key)
                kept.setdefault(key, old)
        self._deleted.merge(new)

    def pieces(self) -> list[object]:
        """Return the containers of what is not written yet, to free them one by one."""
        return [*self._blocks, *self._kept.pieces(), *self._deleted.pieces()]

    def __iter__(self) -> Iterator[bytes]:
        return self

    def __next__(self) -> bytes:
        if not self._done and len(self._buffer) < CHUNK_BYTES:
            if self._has_keys:
                self._fill()
            if not self._has_keys:
                self._fill_others()
        if len(self._buffer) < CHUNK_BYTES and not self._done:
            return b""  # chunks are cut at the same bytes on every node, so none may be shorter
        if not self._buffer:
            raise StopIteration
        chunk = bytes(memoryview(self._buffer)[:CHUNK_BYTES])
        del self._buffer[:CHUNK_BYTES]
        return chunk

    def _fill(self) -> None:
        """Pack the next items: enough for a chunk, or as many keys as one step may examine."""
        keys, first = self._next_keys(), self._written
        parts, kept_parts, buffer = self._items.parts, self._kept.pieces(), self._buffer
        for count, key in enumerate(keys, 1):
            self._written = key
            part = hash(key) % PARTS
            stored = kept_parts[part].pop(key) if key in kept_parts[part] else parts[part].get(key)
            if stored is not None:
                item = unpack_item(stored) if isinstance(stored, bytes) else stored
                value, created, modified, version, lease, _ = item
                _pack_into((key, value, created, modified, version, lease), buffer, _END)
                if len(buffer) >= CHUNK_BYTES:
                    self._stride = min(2 * count, KEYS_PER_STEP)
                    break
        else:
            self._has_keys = len(keys) == self._stride
            self._stride = KEYS_PER_STEP
        self._deleted.cut(first, self._written + b"\0", len(keys))

    def _fill_others(self) -> None:
        """Pack the history and the leases: enough for a chunk, or one step's worth."""
        for _ in range(KEYS_PER_STEP):
            part = next(self._others, None)
            if not part:
                self._done = part is None
                return
            _pack_into(part, self._buffer, _END)
            if len(self._buffer) >= CHUNK_BYTES:
                return

    def _next_keys(self) -> list[bytes]:
        """Return the next keys in order; fewer than `_stride` only if no more are left."""
        keys = self._keys.after(self._written, self._stride)
        deleted = self._deleted.after(self._written, self._stride)
        return sorted({*keys, *deleted})[: self._stride] if deleted else keys


def history_values(history: History) -> Iterator[Fields]:
    """Freeze a history, and return its values one by one."""
    return filter(None, _history_values(history, deque()))


def _history_values(history: History, blocks: deque[Block]) -> Iterator[Fields]:
    """Do what `history_values` does, in steps. Only `blocks` holds those that are still to come.

    The store may compact them meanwhile, so that dropping one here frees all its items.
    """
    blocks += history.blocks
    heads = [(history.first(at), one.began_ms, len(one.keys)) for at, one in enumerate(blocks)]
    head = (history.compacted, len(blocks), *history.bounds.recorded)

    def values() -> Iterator[Fields]:
        yield head
        for first, began_ms, count in heads:
            yield first, began_ms, count
            parts = yield from _block_values(blocks[0], count)
            blocks.popleft()
            while len(parts) > 1:  # a bulk block has any number of changes
                yield END_OF_STEP
                parts.pop()
            parts.clear()

    return values()


def _block_values(block: Block, count: int) -> Generator[Fields, None, list[Columns]]:
    """Yield a block's first changes; return them in parts that are each quick to free."""
    parts, revisions = [], iter(block.revisions)
    for part in block.parts(count):
        parts.append(part)
        for key, stored in zip(*part, strict=True):
            revision, old = next(revisions), to_item(stored)
            yield (revision, key) if old is None else (revision, key, *old[:5])
    return parts


def lease_values(leases: Leases) -> Iterator[Fields]:
    """Freeze all leases, and return their values one by one. Each key's item names its lease."""
    return chain([(leases.count,)], leases.freeze())


class StepCounter:
    """Divides the small items of a restore into steps of `KEYS_PER_STEP`."""

    def __init__(self) -> None:
        self._items = 0

    def ends_step(self) -> bool:
        """Count an item; return whether it is the last one of its step."""
        self._items += 1
        return self._items % KEYS_PER_STEP == 0


class SnapshotDecoder:
    """Reads a snapshot sequentially, in bounded memory.

    Each method raises DecodeError for malformed bytes.
    """

    def __init__(self, chunks: Iterable[bytes]) -> None:
        """Read the header.

        Raises:
            DecodeError: there is none.
            VersionError: a newer version wrote it.
        """
        self._values = _Values(chunks)
        self.header = _header(next(self._values, None))

    def items(self) -> Iterator[list[Row]]:
        """Yield all items, in batches that each fit into one step."""
        last = b""
        for batch in self._values.batches(self.header.keys, "keys"):
            rows = _rows(batch)
            keys = [*map(_KEY, rows)]
            if not all(map(lt, [last, *keys], keys)):
                raise DecodeError("a snapshot's keys are not in order")
            last = keys[-1]
            yield rows

    def history(
        self,
        hash_of: Callable[[bytes, bytes, int, int], int],
        keys: KeyOrder,
        shared: OldState | None,
    ) -> Steps[History]:
        """Return the history, which comes after the items; `hash_of`: see `keyspace.item_hash`.

        As in the store that was saved, changes share the objects of `keys`, and of their revision.
        """
        compacted, blocks, *bounds = self._numbers(7 if self.header.format >= FORMAT else 6)
        history, revision = None, 0
        for _ in range(blocks):
            first, began_ms, changes = self._numbers(3)
            if history is None:
                history = History(first - 1, Bounds(*bounds), began_ms)
            else:
                yield from history.finish()
                history.begin(first, began_ms)
            add = history.open.add
            for batch in self._values.batches(changes, "changes"):
                for fields in batch:
                    replaced = _replaced(fields, hash_of)
                    change = keys.intern(fields[1]), replaced
                    if fields[0] != revision:
                        revision = fields[0]
                    if shared is None:
                        add(change, revision)
                    else:
                        add(*shared.change(change, revision))
                yield
        if history is None:
            raise DecodeError("a snapshot's history has no block")
        history.compacted = compacted
        return history

    def skip_history(self, on_last_change: Callable[[bytes], None]) -> bool:
        """Read past the history, and report each key that the last revision has changed.

        Returns:
            False if the history does not have that revision any more.
        """
        revision = self.header.revision
        is_known = revision == 1
        for _ in range(self._numbers(6)[1]):
            first, _, changes = self._numbers(3)
            is_known |= first <= revision
            for fields in chain.from_iterable(self._values.batches(changes, "changes")):
                if type(fields) is not list or len(fields) < 2 or type(fields[1]) is not bytes:
                    raise DecodeError("a snapshot ends within its history")
                if fields[0] == revision:
                    on_last_change(fields[1])
        return is_known

    def hash_history(self, hash_of: Callable[[bytes, bytes, int, int], int]) -> tuple[Bounds, int]:
        """Read past the history, and return its bounds and its digest."""
        compacted, blocks, *limits = self._numbers(7 if self.header.format >= FORMAT else 6)
        bounds = Bounds(*limits)
        digest = History(compacted, bounds, 0).digest
        for _ in range(blocks):
            for fields in chain.from_iterable(self._values.batches(self._numbers(3)[2], "changes")):
                if item := to_item(_replaced(fields, hash_of)):
                    digest += item[5]
        return bounds, digest

    def lease_rows(self) -> Iterator[list[int]]:
        """Yield each lease as [id, ttl_ms, ends_ms, kind]."""
        for _ in range(self._numbers(1)[0]):
            yield self._numbers(3, optional=1)

    def leases(self) -> Steps[Leases]:
        """Return the leases, which come last, without their keys."""
        leases, counter = Leases(), StepCounter()
        for lease_id, ttl_ms, ends_ms, kind in self.lease_rows():
            if kind >= len(LeaseKind):
                raise DecodeError("a snapshot has a lease of an unknown kind")
            if lease_id in leases:
                raise DecodeError("a snapshot has a lease twice")
            leases.add(lease_id, ttl_ms, ends_ms, LeaseKind(kind))
            if counter.ends_step():
                yield
        return leases

    def _numbers(self, count: int, optional: int = 0) -> list[int]:
        """Return the next array's first numbers; the optional ones are 0 if it ends before."""
        fields = next(self._values, None)
        if type(fields) is not list or len(fields) < count:
            raise DecodeError(f"a part of a snapshot is an array of {count} or more")
        numbers = (fields + [0] * optional)[: count + optional]
        _naturals(numbers)
        return numbers

    def end(self) -> None:
        """Check that nothing follows."""
        if next(self._values, None) is not None:
            raise DecodeError("a snapshot holds more than it should")


def _row(fields: list[Any]) -> Row:
    """Return a key and its item; DecodeError."""
    if len(fields) < 6 or type(fields[0]) is not bytes or type(fields[1]) is not bytes:
        raise DecodeError("a snapshot's key or value is not bytes")
    key, value, create, mod, version, lease = fields[:6]
    are_integers = type(create) is type(mod) is type(version) is type(lease) is int
    if not are_integers or create | mod | version | lease < 0:  # MessagePack has none too large
        raise DecodeError(_NOT_NATURAL)
    return key, value, create, mod, version, lease


def _rows(batch: list[Any]) -> list[Row]:
    """Do what `_row` does for a batch, and in one call unless it is unusual."""
    try:
        return msgspec.convert(batch, _Rows, builtin_types=(bytes,))
    except msgspec.ValidationError:  # damage, or further fields of a later version
        if any(type(fields) is not list or len(fields) < 6 for fields in batch):
            raise DecodeError("a snapshot's item is an array of six or more") from None
        return [*map(_row, batch)]


def _replaced(fields: object, hash_of: Callable[[bytes, bytes, int, int], int]) -> Stored | None:
    """Check a change of the history, and return the item that it replaced; DecodeError."""
    if type(fields) is not list or len(fields) < 2 or type(fields[1]) is not bytes:
        raise DecodeError("a change in a snapshot is an array of two or more")
    if type(fields[0]) is not int or fields[0] < 0:
        raise DecodeError(_NOT_NATURAL)
    if len(fields) == 2:
        return None
    key, value, create, mod, version, lease = _row(fields[1:])
    if not version:  # `Keyspace` does not pack a tombstone either
        return value, create, mod, version, lease, 0
    return to_stored((value, create, mod, version, lease, hash_of(key, value, mod, lease)))


class _Values:
    """The values of a snapshot, one by one or in batches."""

    def __init__(self, chunks: Iterable[bytes]) -> None:
        self._pieces = filter(None, _unpack(chunks))
        self._left: list[Any] = []  # of the current piece

    def __next__(self) -> Any:
        self._left = self._left or next(self._pieces)
        return self._left.pop(0)

    def batches(self, count: int, what: str) -> Iterator[list[Any]]:
        """Yield the next values, at most `KEYS_PER_STEP` or those of one piece at a time."""
        missing = count
        while missing:
            self._left = self._left or next(self._pieces, [])
            batch = self._left[: min(missing, KEYS_PER_STEP)]
            if not batch:
                raise DecodeError(f"a snapshot of {count} {what} holds {count - missing}")
            del self._left[: len(batch)]
            missing -= len(batch)
            yield batch


def _unpack(chunks: Iterable[bytes]) -> Iterator[list[Any]]:
    """Yield the values that end in each piece of up to `CHUNK_BYTES`."""
    unpacker = msgpack.Unpacker(
        max_buffer_size=MAX_FRAME_BYTES, max_str_len=0, max_map_len=0, max_ext_len=0
    )
    fed = 0
    try:
        for chunk in chunks:
            for offset in range(0, len(chunk), CHUNK_BYTES):
                piece = chunk[offset : offset + CHUNK_BYTES]
                fed += len(piece)
                unpacker.feed(piece)
                yield [*unpacker]
    except (ValueError, TypeError, msgpack.exceptions.UnpackException) as error:
        raise DecodeError("a snapshot is damaged", why=type(error).__name__) from None
    if unpacker.tell() != fed:
        raise DecodeError("a snapshot ends in the middle of an item")


def _header(fields: object) -> Header:
    if type(fields) is not list or len(fields) < len(Header._fields):
        raise DecodeError("a snapshot has no header")
    _naturals(fields[: len(Header._fields)])
    if fields[0] > FORMAT:
        raise VersionError(
            f"a snapshot of format {fields[0]}", why=f"this zraft reads formats up to {FORMAT}"
        )
    return Header(*fields[: len(Header._fields)])


def _naturals(values: list[Any]) -> None:
    for value in values:
        if type(value) is not int or not 0 <= value <= MAX_U64:
            raise DecodeError(_NOT_NATURAL)
