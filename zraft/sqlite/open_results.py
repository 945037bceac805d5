"""Keeps a half-read result from making later requests stale, for Django and SQLAlchemy.

While a statement has rows left, its connection stays on that snapshot. So the frameworks' cursors
read all rows in `execute`, as psycopg's do. That leaves streams and the driver's own cursors. A
connection with one of those serves no further request.
"""

import os
import sqlite3
from collections.abc import Iterator
from contextlib import suppress
from itertools import accumulate, batched, pairwise
from tempfile import SpooledTemporaryFile

import apsw
from msgspec import msgpack

from zraft.sqlite.dbapi.connection import Connection
from zraft.sqlite.dbapi.rows import Values

SPOOL_MEMORY_BYTES = 16 << 20
_ROWS_AT_ONCE = 100


def spooled(rows: Iterator[Values]) -> Iterator[Values]:
    """Read all rows before yielding the first. A large result waits in a file without a name."""
    with SpooledTemporaryFile(SPOOL_MEMORY_BYTES) as file:
        batches = batched(rows, _ROWS_AT_ONCE, strict=False)
        offsets = [0, *accumulate(file.write(msgpack.encode(batch)) for batch in batches)]
        file.seek(0)
        for start, end in pairwise(offsets):
            if offsets[-1] > SPOOL_MEMORY_BYTES:  # a fork shares the file's position, and moves it
                data = os.pread(file.fileno(), end - start, start)
            else:
                data = file.read(end - start)
            yield from map(tuple, msgpack.decode(data))


def holds_snapshot(db: object) -> bool:
    """Return whether the next query of a connection to the cluster could miss a commit."""
    if isinstance(db, Connection) and not db._is_in_memory:
        with suppress(sqlite3.ProgrammingError):  # it is closed
            return db._handle.call(db._db.txn_state, any_thread=True) == apsw.SQLITE_TXN_READ
    return False
