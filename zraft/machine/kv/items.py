"""Items, their packed form, and the table that holds the current ones.

As a tuple, an item consists of four or five objects, which take about 200 bytes beside the value.
So the table and the history keep an item with a small value *packed* into one byte string, which
takes about 60. An item with a large value stays a tuple: packing would save little, and copy the
value with each write and read.
"""

import msgspec

from zraft.machine.table import PARTS

Item = tuple[bytes, int, int, int, int, int]
"""The record of a key: value, create_revision, mod_revision, version, lease, hash.

Version 0 is a tombstone: the key was deleted at mod_revision.
"""

Stored = Item | bytes
"""An item, which may be packed."""

MAX_PACKED_BYTES = 1024  # of a value

pack_item = msgspec.msgpack.Encoder().encode
unpack_item = msgspec.msgpack.Decoder(Item).decode


def to_stored(item: Item) -> Stored:
    """Return an item, packed if its value is small."""
    if len(item[0]) > MAX_PACKED_BYTES:
        return item
    return b"%b" % pack_item(item)  # a copy, because the encoder leaves up to 50 % of spare room


def to_item(stored: Stored | None) -> Item | None:
    """Return an item, unpacked."""
    return unpack_item(stored) if isinstance(stored, bytes) else stored


class Items:
    """A mapping of keys to items. It has no order, so you cannot iterate over it."""

    __slots__ = ("parts",)

    def __init__(self) -> None:
        """The keys are spread over many dicts, like those of a `Table`, and for the same reason."""
        self.parts: list[dict[bytes, Stored]] = [{} for _ in range(PARTS)]

    def get(self, key: bytes) -> Item | None:
        """Return the item of a key, or None if it does not exist."""
        found = self.parts[hash(key) % PARTS].get(key)
        return unpack_item(found) if isinstance(found, bytes) else found

    def __getitem__(self, key: bytes) -> Item:
        found = self.parts[hash(key) % PARTS][key]
        return unpack_item(found) if isinstance(found, bytes) else found

    def pop(self, key: bytes) -> Stored:
        """Remove a key that exists; return its item as it was stored."""
        return self.parts[hash(key) % PARTS].pop(key)

    def __contains__(self, key: bytes) -> bool:
        return key in self.parts[hash(key) % PARTS]

    def __len__(self) -> int:
        return sum(map(len, self.parts))

    def pieces(self) -> list[object]:
        """Return all dicts, so that you can free them one by one after the table is gone."""
        return [*self.parts]
