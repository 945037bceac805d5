"""Makes copies from both sides of a commit, and reverses their difference in one transaction."""

from collections.abc import Iterable, Iterator
from contextlib import ExitStack, closing, contextmanager
from itertools import zip_longest

import apsw

from zraft.advice import suggest
from zraft.cluster.backup.reporter import Reporter
from zraft.cluster.backup.scratch import scratch_directory
from zraft.errors import Conflict, NotFound
from zraft.inputs.times import format_time
from zraft.inputs.units import rounded_size
from zraft.sqlite.admin.catalog import exists
from zraft.sqlite.admin.failures import explained
from zraft.sqlite.admin.local_files import heed_signals
from zraft.sqlite.admin.past import find_period, from_a_backup
from zraft.sqlite.admin.pinned import blocks_of, pinned_at
from zraft.sqlite.admin.undo.foreign_keys import check_foreign_keys, foreign_keys
from zraft.sqlite.admin.undo.reused_ids import ReusedIds, find_natural_keys
from zraft.sqlite.admin.undo.statistics import hide_from_connection, hide_in_copy
from zraft.sqlite.admin.undo.tables import Change, Obstacle, values, working_on
from zraft.sqlite.admin.undo.virtual_tables import VirtualTable, shadow_tables, without_comments
from zraft.sqlite.connecting import open_in
from zraft.sqlite.store.database import StoredDatabase
from zraft.sqlite.store.layout import BLOCK_BYTES, count_blocks
from zraft.storage.files import DiskStep

NOTHING = "nothing was undone"

_OBJECTS = "SELECT type, name, sql FROM {}.sqlite_schema WHERE name NOT LIKE 'sqlite!_%' ESCAPE '!'"


class Reversal:
    """The reverse of the commit that a time selects. Nothing is written before `apply`.

    Raises:
        NotFound: the history has no such commit.
        Conflict: it cannot be undone.
    """

    def __init__(
        self,
        database: StoredDatabase,
        time_us: int,
        report: Reporter,
        wait_s: float,
        natural_keys: Iterable[str] = (),
    ) -> None:
        self._database, self._report = database, report
        self.changes: list[Change] = []
        self.virtual_tables: list[VirtualTable] = []
        with report.working("finding the commit"), explained(database.name, NOTHING):
            period = find_period(database, time_us)
        if not (period.next_commit or period.is_dropped):
            raise NotFound(
                f'"{database.name}" has no commit at or after {format_time(time_us)}',
                try_=suggest("sqlite undo", database.name, note="lists the recent commits"),
            )
        self.commit = period.next_commit or period.last_commit
        self._exact_us = period.next_commit.time_us if period.next_commit else time_us
        with self._step("reading the commit"), ExitStack() as stack:
            if period.is_dropped or not exists(database):
                raise Obstacle("the database was dropped")
            self._scratch = stack.enter_context(scratch_directory())
            blocks = self._copy(period.revision)
            db = open_in(
                database.cluster, database.name, timeout=wait_s, isolation_level=None, uri=True
            )
            self._db = stack.enter_context(closing(db))
            self._attach()
            natural = find_natural_keys(self._db, natural_keys)
            self._find_changes(blocks)
            self._foreign_keys = [*foreign_keys(self._db)]
            self._reused_ids = ReusedIds(self.changes, self._foreign_keys, natural)
            self._db.execute("BEGIN")
            self._plan()  # so that most conflicts show before the question and the write lock
            self._db.execute("ROLLBACK")
            self.close = stack.pop_all().close

    @contextmanager
    def _step(self, text: str) -> Iterator[None]:
        name = self._database.name
        try:
            with self._report.working(text), explained(name, NOTHING):
                yield
        except Obstacle as obstacle:
            time = format_time(self._exact_us)
            raise Conflict(
                f"that commit cannot be reversed; {NOTHING}",
                why=str(obstacle),
                try_=(
                    suggest("sqlite export", name, "good.db", before=time),
                    "do that at once; then import good.db, or put a part of it back",
                    "see docs/build/sqlite.md#put-rows-or-columns-back",
                    *obstacle.advice,
                    # Reading a large database can outlast the history.
                    "if the history no longer has that time: " + from_a_backup(name, time),
                ),
            ) from obstacle

    def _copy(self, revision: int) -> set[int]:
        """Write the files `before` and `after`; return the blocks in which they differ."""
        database, changed = self._database, set()
        before, after = pinned_at(database, revision), pinned_at(database, revision + 1)
        total = rounded_size(max(before.head.size, after.head.size))
        pairs = zip_longest(blocks_of(database, before), blocks_of(database, after), fillvalue=b"")
        with (
            DiskStep("write", self._scratch),
            (self._scratch / "before").open("wb") as old_file,
            (self._scratch / "after").open("wb") as new_file,
        ):
            for number, (old, new) in enumerate(pairs):
                self._report.progress(f"read {rounded_size(number * BLOCK_BYTES)} of {total}")
                old_file.write(old)
                new_file.write(new)
                if old != new:
                    changed.add(number)
        self._report.progress("comparing the tables")
        return changed

    def _attach(self) -> None:
        db = self._db
        db.text_factory = lambda text: text.decode(errors="replace")
        heed_signals(db._db)
        # What triggers and cascades did is a part of the commit, and so of its reverse.
        db._db.config(apsw.SQLITE_DBCONFIG_ENABLE_TRIGGER, 0)
        db.execute("PRAGMA foreign_keys = OFF")
        hide_from_connection(db)
        for side in ("before", "after"):
            hide_in_copy(self._scratch / side)
            db.execute(f"ATTACH ? AS {side}", (f"{(self._scratch / side).as_uri()}?immutable=1",))

    def _find_changes(self, blocks: set[int]) -> None:
        db = self._db
        self._compare_schema("before", "the commit has changed", "")
        if values(db, "PRAGMA before.user_version") != values(db, "PRAGMA after.user_version"):
            raise Obstacle("the commit has changed the user_version, as a migration does")
        names = self._tables_in(blocks)
        virtual = f"{_OBJECTS.format('after')} AND type = 'table' AND rootpage = 0 ORDER BY name"
        for _, name, text in db.execute(virtual).fetchall():
            sql = without_comments(text)
            own = shadow_tables(db, name, sql)
            if shadows := self._changes_of(names & own):
                table = VirtualTable(db, name, sql, shadows, self._scratch / "before")
                self.virtual_tables.append(table)
            names -= own
        self.changes = self._changes_of(names)
        if not (self.changes or self.virtual_tables):
            raise Obstacle("the commit has changed no row")

    def _tables_in(self, blocks: set[int]) -> set[str]:
        """Return the tables that may have changed. Others need no comparison, and no collation."""
        roots = "SELECT name, rootpage FROM {}.sqlite_schema"
        names = set(values(self._db, f"{roots.format('after')} EXCEPT {roots.format('before')}"))
        pages = self._db.execute("SELECT name, pgoffset, pgsize FROM temp.dbstat('after')")
        for name, at, size in pages:
            if not blocks.isdisjoint(range(at // BLOCK_BYTES, count_blocks(at + size))):
                names.add(name)
        tables = self._db.execute(f"{_OBJECTS.format('after')} AND type = 'table'")
        return names & {name for _, name, _ in tables}

    def _changes_of(self, names: set[str]) -> list[Change]:
        changes = []
        for name in sorted(names):
            with working_on(name):
                changes.append(Change(self._db, name))
        return [one for one in changes if not one.is_empty]

    def _compare_schema(self, schema: str, what: str, condition: str) -> None:
        ours, theirs = (
            set(self._db.execute(f"{_OBJECTS.format(side)} {condition}"))
            for side in (schema, "after")
        )
        if differing := ours ^ theirs:
            kind, name, _ = min(differing, key=lambda row: (row[0] != "table", row))
            raise Obstacle(f'{what} the schema: the {kind} "{name}"')

    def _plan(self) -> tuple[list[Change], dict[VirtualTable, Change]]:
        """Check the present state; return the changes to reverse, and the rows to index anew."""
        self._compare_schema(
            "main", "a later commit has changed", "AND type IN ('table', 'trigger')"
        )
        changes, reindexed = list(self.changes), {}
        for table in self.virtual_tables:
            with working_on(table.name):
                own, rows = table.plan(merges=any(one.merges() for one in self.changes))
            changes += own
            if rows:
                reindexed[table] = rows
        for change in changes:
            with working_on(change.name):
                change.check()
        self._reused_ids.check()
        return changes, reindexed

    def apply(self) -> None:
        """Reverse the commit in one transaction. After an error, `close` rolls that back."""
        with self._step("waiting for the turn to write"):
            self._db.execute("BEGIN IMMEDIATE")
            self._report.progress("undoing")
            changes, reindexed = self._plan()
            for table, rows in reindexed.items():
                table.unindex(rows)
            for change in changes:
                with working_on(change.name):  # a virtual table may refer to rows by their rowids
                    change.reverse(keeps_rowids=bool(self.virtual_tables))
            for table, rows in reindexed.items():
                table.index(rows)
            self._restore_sequences()
            check_foreign_keys(self._db, self.changes, self._foreign_keys)
            self._db.execute("COMMIT")

    def _restore_sequences(self) -> None:
        """Raise the counters of AUTOINCREMENT that the commit has reset. None is ever lowered."""
        if values(self._db, "SELECT 1 FROM before.sqlite_schema WHERE name = 'sqlite_sequence'"):
            higher = (
                "FROM before.sqlite_sequence o WHERE NOT EXISTS"
                " (SELECT 1 FROM main.sqlite_sequence l WHERE l.name = o.name AND l.seq >= o.seq)"
            )
            self._db.execute(
                f"DELETE FROM main.sqlite_sequence WHERE name IN (SELECT name {higher})"
            )
            self._db.execute(f"INSERT INTO main.sqlite_sequence SELECT name, seq {higher}")
