"""Reads a database from a backup, without a cluster and with bounded memory.

The head sorts after the blocks, and says which of them count. So the file is read twice.
"""

from collections.abc import Iterable, Iterator
from heapq import merge
from itertools import chain, dropwhile, groupby, takewhile
from pathlib import Path

import apsw

from zraft.cluster.backup.fold import store_reader
from zraft.cluster.backup.reporter import Reporter, counted_sections
from zraft.cluster.backup.sources import check_kind
from zraft.config import BUILT_IN_MACHINE
from zraft.errors import DecodeError, ForeignDataError, NotFound
from zraft.machine.kv.results import KeyValue
from zraft.machine.sections import Section
from zraft.sqlite.admin import wal_mode
from zraft.sqlite.store import layout
from zraft.sqlite.store.layout import Keys, State
from zraft.storage.backups import damaged, open_backup, read_sections


class BackedUpDatabase:
    """A database in a backup. Each byte of the file is checked first.

    Raises:
        CorruptLogError: the file is damaged, or no backup.
        NotFound: it has no such database.
        ForeignDataError: the database was damaged before the backup.
    """

    def __init__(self, path: Path, name: str, report: Reporter) -> None:
        check_kind(path)
        self.backup = open_backup(path)
        self._name, self._keys = name, Keys(name)
        wanted = self._keys.head, self._keys.stamp, wal_mode.key_of(self._keys)
        found, names = {}, []
        sections = counted_sections(read_sections(self.backup), "checked", report.progress)
        for item in self._items(sections, layout.ROOT):
            if item.key in wanted:
                found[item.key] = item
            if item.key.endswith(b"/h"):
                names.append(item.key[len(layout.ROOT) : -2].decode(errors="replace"))
        for _ in sections:  # the last checksum covers the whole file
            pass
        head, stamp, mark = map(found.get, wanted)
        try:
            self.head = layout.decode_head(head)
        except apsw.Error as error:
            raise self._unreadable(str(error)) from error
        if not self.head.commit:
            others = ", ".join([one for one in names if one != name][:20]) or "none"
            raise NotFound(
                f'the backup of cluster {self.backup.origin.cluster} has no database "{name}"',
                why=f"its databases of zraft.sqlite: {others}",
                try_="check the name; if it was dropped, take an earlier backup",
            )
        self.last_commit = layout.decode_stamp(stamp, self.head)
        self.is_in_wal_mode = wal_mode.is_mark_of(mark, self.head)

    def blocks(self) -> Iterator[bytes]:
        """Yield all blocks, in order."""
        prefixes = [self._keys.blocks]
        if self.head.state == State.OVERLAY:  # a large commit had not been tidied
            prefixes.insert(0, self._keys.next_blocks)
        runs = [self._items(read_sections(self.backup), prefix) for prefix in prefixes]
        winners = (next(same) for _, same in groupby(merge(*runs, key=_number), _number))
        for number in range(self.head.block_count):
            item = next(winners, None)
            if not (item and (block := layout.decode_blocks([item], self.head).get(number))):
                key = self._keys.block(number).decode()
                raise self._unreadable(f"the key {key} is missing, damaged, or newer than the head")
            yield block

    def _items(self, sections: Iterable[Section], prefix: bytes) -> Iterator[KeyValue]:
        if self.backup.origin.machine != BUILT_IN_MACHINE:
            return
        try:
            rows = chain.from_iterable(store_reader(sections).items())
            later = dropwhile(lambda row: row[0] < prefix, rows)
            for row in takewhile(lambda row: row[0].startswith(prefix), later):
                yield KeyValue(*row)
        except DecodeError as error:
            raise damaged("its store is damaged", self.backup.path, error.what) from error

    def _unreadable(self, why: str) -> ForeignDataError:
        what = f'nothing was exported, because the backup\'s "{self._name}" cannot be read'
        return ForeignDataError(what, why=why, try_="take an earlier backup")


def _number(item: KeyValue) -> bytes:
    return item.key.rpartition(b"/")[2]
