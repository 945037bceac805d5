"""Erases what a file has left of deleted rows: its free pages, and the gaps in the others.

`VACUUM` would need the application's collations and functions, and can change rowids.
"""

from contextlib import closing
from functools import partial
from pathlib import Path

import apsw

from zraft.cluster.backup.unused_bytes import Damaged, UnusedBytes, zeroed
from zraft.sqlite.admin.local_files import OF_THE_PAGES, open_unchanging, quick_check

_PIECE_BYTES = 1 << 16


def scrub(path: Path) -> str | None:
    """Zero the unused bytes. A damaged file stays as it is, for a rescue: return what is wrong."""
    try:
        with closing(open_unchanging(path)) as db, path.open("r+b") as file:
            for finding in quick_check(db):
                if finding.startswith(OF_THE_PAGES):
                    return finding.splitlines()[1]
            unused = UnusedBytes(iter(partial(file.read, _PIECE_BYTES), b""))
            if size := file.tell():
                unused.settle(size)
            for start in range(0, size, _PIECE_BYTES):
                if spans := [*unused.within(start, min(start + _PIECE_BYTES, size))]:
                    file.seek(start)
                    new = zeroed(file.read(_PIECE_BYTES), spans)
                    file.seek(start)
                    file.write(new)
    except (apsw.CorruptError, apsw.NotADBError, Damaged) as error:
        return str(error)
    return None
