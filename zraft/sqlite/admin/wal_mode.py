"""Remembers that a file was imported in WAL mode, so that an export can restore that.

The stored header cannot, because SQLite would then look for a WAL. So the key `w` has the birth of
such a database. It no longer counts once another import has replaced that one.
"""

from contextlib import suppress
from pathlib import Path

from zraft.errors import Compacted
from zraft.machine.kv.results import KeyValue
from zraft.sqlite.store.cache import Snapshot
from zraft.sqlite.store.database import StoredDatabase
from zraft.sqlite.store.layout import Head, Keys


def key_of(keys: Keys) -> bytes:
    """Return the key of the mark."""
    return keys.prefix + b"w"


def mark(database: StoredDatabase, head: Head) -> None:
    """Note that an import had WAL mode."""
    database.client.kv.put(key_of(database.keys), head.birth)


def is_mark_of(item: KeyValue | None, head: Head) -> bool:
    """Return whether an item is the mark of the database with this head."""
    return item is not None and item.value == head.birth


def is_marked(database: StoredDatabase, snapshot: Snapshot) -> bool:
    """Return whether the database of a snapshot was imported in WAL mode."""
    kv, key = database.client.kv, key_of(database.keys)
    with suppress(Compacted):
        return is_mark_of(kv.entry(key, revision=snapshot.revision).item, snapshot.head)
    return is_mark_of(kv.entry(key).item, snapshot.head)


def turn_on(path: Path) -> None:
    """Put a file that no program has open into WAL mode."""
    with path.open("r+b") as file:
        file.seek(18)  # https://www.sqlite.org/fileformat.html#file_format_version_numbers
        file.write(b"\2\2")
