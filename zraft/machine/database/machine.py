"""Run a `Database` class: calls and versions as for any class, and its state in SQLite.

    snapshot   SQLite's main file, in chunks

The entry that raises the version holds the statements of `schema`, and each node runs those of the
log. So a migration that failed does so again in a replay, even after the class has been corrected.
"""

import gc
import os
import sqlite3
from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from zraft import clock
from zraft.errors import ConfigError, LevelError, MachineError, StateFilesError, UnusableStateError
from zraft.machine.base import CommandError, Ctx, Steps, run_steps, stamp_of, stamped
from zraft.machine.database.alter_table import adds_boolean_text
from zraft.machine.database.connection import ROLLED_BACK
from zraft.machine.database.conversions import last_conversion
from zraft.machine.database.counts import Counts
from zraft.machine.database.file import DatabaseFile, write_file
from zraft.machine.database.file_pins import Attempt, FilePin, Job
from zraft.machine.database.migrations import migrate
from zraft.machine.database.mistakes import find_mistakes
from zraft.machine.database.recounts import can_miscount
from zraft.machine.database.scans import MALFORMED, scan
from zraft.machine.database.scripts import statements_of
from zraft.machine.database.shell import answer_sql
from zraft.machine.database.stamps import has_exact_sum, without_stamp
from zraft.machine.database.tables import Tables
from zraft.machine.durable.contract import DurableMachine
from zraft.machine.failures import SuspectRefusal
from zraft.machine.holds import HELD
from zraft.machine.levels import (
    NEWEST,
    WITH_CLEARED_COPIES,
    WITH_CLOCK,
    WITH_DEFERRED_KEYS,
    WITH_EXACT_ROW_SUMS,
    WITH_OBJECTS,
    WITH_QUICK_FUNCTIONS,
    ClassVersion,
)
from zraft.machine.objects import calls
from zraft.machine.objects.addressed import SQL_HEAD
from zraft.machine.objects.classes import AnyMethod, CallState, methods_of
from zraft.machine.objects.instances import touched
from zraft.machine.objects.machine import ObjectMachine
from zraft.machine.objects.rows import Rows
from zraft.machine.objects.schema import Node, Part, decode_schema
from zraft.machine.objects.values import ValueCodec
from zraft.machine.objects.views import Changes

OLDEST_SQLITE = (3, 34)
_SCRIPTS = "scripts"  # the kind of the schema's node that has the exact statements
_OTHER_ROWS = "commands that were repeated after a rollback wrote other rows than before"


def tables_in_memory(kind: Any, level: int = NEWEST.number) -> Tables:
    """Return new tables with a class's newest schema; ConfigError if that cannot be replicated."""
    what = f"the schema of {kind.__name__} cannot be replicated"
    if sqlite3.sqlite_version_info < OLDEST_SQLITE:
        why = f"this Python has SQLite {sqlite3.sqlite_version}"
        raise ConfigError(what, why=why, try_="one with {}.{} or newer".format(*OLDEST_SQLITE))
    items = kind.schema.items() if isinstance(kind.schema, Mapping) else ()
    if not items or not all(
        type(n) is int and 0 < n < 2**31 and type(sql) is str for n, sql in items
    ):
        raise ConfigError(
            what,
            why=f"it must map versions to SQL, and each must be an int from 1 to {2**31 - 1:,}",
            try_='schema = {1: "CREATE TABLE orders (id INTEGER PRIMARY KEY, sku TEXT)"}',
        )
    if kind.row_factory not in (None, sqlite3.Row):
        what = f"{kind.__name__}.row_factory is neither sqlite3.Row nor None"
        raise ConfigError(what, try_="convert rows in the methods, such as with dict(row)")
    tables = Tables(None, kind.row_factory)
    try:
        migrate(tables, kind.schema, _before_the_log(level), level)
    except CommandError as error:
        raise ConfigError(what, why=str(error), try_="see docs/build/databases.md") from None
    tables.commit(0, b"")
    return tables


def _before_the_log(level: int) -> Ctx:
    return stamped((0, 0, 0), stamp_of(clock.wall_time_ns()) if level >= WITH_CLOCK else 0)


class DatabaseMachine(ObjectMachine, DurableMachine):
    """Runs a `Database`. Until the log names its first version, queries see new tables."""

    sqlite_version = sqlite3.sqlite_version
    times_own_queries = True

    def __init__(self, kind: Any) -> None:
        """Check the class; ConfigError if it cannot be replicated."""
        self._new_tables = self._tables = tables_in_memory(kind)
        super().__init__(kind)
        if self._rules.fields:
            raise ConfigError(
                f"{kind.__name__} has the field {next(iter(self._rules.fields))}",
                why="the state of a zraft.Database is only in its tables",
                try_="keep it in a table, or declare a constant with typing.ClassVar",
            )
        self._scripts: Mapping[int, str] = kind.schema
        self.last_script = max(self._scripts)
        self._conversions: dict[int, int] = {}  # by the version of the tables
        self._row_factory = kind.row_factory
        self._book.exact_class.db = property(lambda _: self._tables.connection)  # type: ignore[attr-defined]
        self._opened: DatabaseFile | None = None
        self.clears_copies = True
        """Whether snapshots lack free pages. A malformed file may list a page with rows as free."""
        self._group: list[tuple[Ctx, bytes]] = []  # the commands since the last commit that count
        self._has_returned = False
        self._failures: dict[int, bool] = {}  # by level: whether the scripts fail on new tables
        self.attempt: Attempt | None = None
        """On a node with a worker: runs each query, and interrupts a long one."""
        self.refused_indices = range(0)
        """The entries whose commands must not run while these methods are ahead."""
        self.failed_migration = ""
        """Why the last migration that this process ran has failed, if it has."""
        self.has_given_up = False
        """Whether that one had this class's own scripts, so that it would fail again."""

    @property
    def _file(self) -> DatabaseFile:
        assert self._opened is not None, "call `open` first"
        return self._opened

    @property
    def stored_version(self) -> int:
        """The version of the last script that has run in the files."""
        return self._file.tables.version

    @property
    def recounts(self) -> int:
        """How often a scan has replaced the sum since the files were opened."""
        return 0 if self._opened is None else self._opened.tables.recounts

    def _set_level(self, number: int) -> None:
        super()._set_level(max(number, WITH_OBJECTS))  # no release ran one by older rules

    # Calls

    def apply(self, ctx: Ctx, command: bytes) -> bytes:
        """Run a command as a part of the open group."""
        if not self.version:
            raise CommandError("the log does not say yet which version of the class is in force")
        if ctx.index in self.refused_indices and self.awaited_version:
            raise CommandError(f"{HELD}: this one came before the migration that it needs")
        self._tables = tables = self._file.tables
        sum_before, self._has_returned = tables.sum, False
        try:
            return ObjectMachine.apply(self, ctx, command)
        finally:
            if self._has_returned:
                self._group.append((ctx, command))
            elif tables.rules.failure is None and not tables.sqlite.in_transaction:
                # SQLite has undone the whole group, for OR ROLLBACK or RAISE(ROLLBACK). Repeating
                # it from this frame gives each command the stack that it had, and the same draws.
                for its_ctx, earlier in self._group:
                    with suppress(CommandError):  # the sum shows whether rows are missing then
                        ObjectMachine.apply(self, stamped(its_ctx, its_ctx.stamp_ms), earlier)
                if tables.sum != sum_before:
                    raise StateFilesError.of(tables.directory, _OTHER_ROWS)

    def query(self, ctx: Ctx, request: bytes) -> bytes:
        """Run a query."""
        self._tables = tables = self._tables_to_read()
        try:
            if self.attempt is None or not self.version:
                return self._answer(ctx, request)
            if tables.rules.before_query is None:
                tables.rules.before_query = Counts(tables.sqlite, tables.rules).walk
            return self.attempt(self._answer, ctx, request)
        finally:
            tables.end_call()  # once more, in case the timer has struck in the first one
            if self._group and not tables.sqlite.in_transaction:  # for lack of memory or of space
                raise StateFilesError.of(tables.directory, "a query has undone the last commands")

    def _tables_to_read(self) -> Tables:
        return self._file.tables if self.version else self._new_tables

    def _answer(self, ctx: Ctx, request: bytes) -> bytes:
        if request.startswith(SQL_HEAD):
            return answer_sql(self._tables, ctx, request, kind=self.kind, level=self.level)
        return super().query(ctx, request)

    def _run(
        self,
        state: CallState,
        method: AnyMethod,
        arguments: dict[str, Any],
        result: ValueCodec,
        *,
        warns: bool,
    ) -> bytes:
        tables = self._tables
        if not method.writes:
            tables.begin_query(state.ctx)
            try:
                return super()._run(state, method, arguments, result, warns=False)
            finally:
                tables.end_call()
        self._has_returned = False
        rules = tables.rules
        if tables.functions.are_older != (self.level < WITH_QUICK_FUNCTIONS):
            tables.functions.install(older=self.level < WITH_QUICK_FUNCTIONS)
        tables.begin_command(state.ctx)
        # A write reads ahead in all live cursors, which may draw random numbers or be refused. So
        # one in a reference cycle must not be collected on some nodes and live on others.
        if pauses_gc := gc.isenabled():
            gc.disable()
        try:
            return ObjectMachine._run(self, state, method, arguments, result, warns=False)
        finally:
            if pauses_gc:
                gc.enable()
            if rules.is_suspect:  # a majority must confirm the error, even if the method caught it
                rules.is_suspect = False
                self._report(state.ctx, SuspectRefusal())
            tables.end_command(keep=self._has_returned)
            if (
                rules.has_failed_statement
                and self._has_returned
                and self.level >= WITH_EXACT_ROW_SUMS
            ):
                tables.maybe_recount()

    def _changes(self, method: AnyMethod, instance: object) -> list[tuple[str, Rows, Changes]]:
        """Take the last step of a call that has returned."""
        tables = self._tables
        rules = tables.rules
        rules.check()
        if method.writes and not tables.sqlite.in_transaction:
            rules.refuse(ROLLED_BACK)
        if touched(instance):
            super()._changes(method, instance)  # refuses attributes
        if method.writes and rules.full_text.is_used:
            tables.flush_full_text()
        self._has_returned = True
        return []

    def _raised(self, ctx: Ctx, method: AnyMethod, error: Exception) -> bytes:
        if not (isinstance(error, sqlite3.Error) and hasattr(error, "sqlite_errorcode")):
            return super()._raised(ctx, method, error)
        if not isinstance(error, sqlite3.IntegrityError):  # a constraint refuses on purpose
            self._report(ctx, error)
        return calls.encode_error(error, is_replicated=False, level=self.level)  # it has only codes

    # Long queries: see `file_pins`

    @property
    def is_pinned(self) -> bool:
        """Whether the worker may be reading the main file."""
        return self._opened is not None and self._opened.pin.is_active

    def pin_file(
        self, name: str, ctx: Ctx, call: bytes, directory: Path | None = None
    ) -> tuple[Job, FilePin]:
        """Sync, and return a job that runs a query on the present state. No group may be open."""
        file = self._file
        job = Job(
            name=name,
            path=os.fsencode(file.pin_file(directory).absolute()),
            stored_index=file.tables.last_index(),
            level=self.level,
            version=self.logged,
            is_held=self.is_held,
            position=(ctx.index, ctx.term, ctx.log_time_ms),
            stamp_ms=ctx.stamp_ms,
            call=call,
        )
        return job, file.pin

    # Versions

    @property
    def awaited_version(self) -> int:
        """The script that these methods are ahead of on the present tables, or 0."""
        return self.needed_conversion(self.version) if self.version < self.last_script else 0

    def needed_conversion(self, version: int) -> int:
        """Return the script that these methods are *ahead* of on tables at a version, or 0.

        That is the last one that converts rows, unless `version=` says which methods need it.
        """
        if version not in self._conversions:
            last = last_conversion(self._scripts, version) if version else 0
            is_marked = any(method.version >= last for method in methods_of(self.kind))
            self._conversions[version] = 0 if is_marked else last
        return self._conversions[version]

    def awaits_level(self, level: int) -> bool:
        """Return whether the scripts need a later level. Until the cluster has that, they wait."""
        if level >= WITH_DEFERRED_KEYS:
            return False
        if level >= WITH_CLOCK:  # only this pragma needs more, and a trial may take long
            scripts = self._scripts.values()
            if not any("defer_foreign_keys" in script.lower() for script in scripts):
                return False
        return self._fails_at(max(level, WITH_CLOCK - 1))

    def _fails_at(self, level: int) -> bool:
        if level not in self._failures:
            try:
                tables_in_memory(self.kind, level).close()
            except ConfigError:
                self._failures[level] = True
        return self._failures.setdefault(level, False)

    def find_mistakes(self) -> list[str]:
        """Return warnings about what in the schema would fail later."""
        return find_mistakes(self._new_tables, self._scripts, _before_the_log(NEWEST.number))

    def _nodes(self, number: int) -> list[Node]:
        """Add the scripts: each as a part, in which white space may change, and all as they are."""
        *nodes, own = super()._nodes(number)
        scripts = {since: sql for since, sql in sorted(self._scripts.items()) if since <= number}
        for since, sql in scripts.items():
            own.parts[f"schema[{since}]"] = Part(len(nodes))
            nodes.append(Node(" ".join(sql.split()), {}))
        exact = {str(since): Part(0, sql.encode()) for since, sql in scripts.items()}
        return [*nodes, Node(_SCRIPTS, exact), Node("zraft.Database", own.parts)]

    def due_scripts(self, version: ClassVersion) -> dict[int, str]:
        """Return the scripts that bring the tables to a version of the log."""
        scripts = self._scripts  # below level 5, the log has no schema
        if version.schema:
            logged = [one for one in decode_schema(version.schema).nodes if one.kind == _SCRIPTS]
            parts = logged[-1].parts.items() if logged else ()
            scripts = {int(since): (part.default or b"").decode() for since, part in parts}
        return {n: sql for n, sql in scripts.items() if self.version < n <= version.number}

    def migrate(self, version: ClassVersion, ctx: Ctx) -> bool:
        """Bring the tables to a version; return False if that failed, as on every node."""
        due = self.due_scripts(version)
        try:
            migrate(self._file.tables, due, ctx, self.level)
        except CommandError as error:
            name = self.kind.__name__
            if not self.version:  # it has worked on the leader's new tables
                try_ = "use the same version of SQLite on all hosts"
                raise LevelError(f"{name} has no tables", why=str(error), try_=try_) from None
            self.failed_migration = f"{name} stays at version {self.version}: {error}"
            own = {n: sql for n, sql in self._scripts.items() if n > self.version}
            self.has_given_up = due == own
            self._report(ctx, MachineError(self.failed_migration))
            return False
        if version.number > self.version:  # another shape of this version corrects nothing
            self.failed_migration, self.has_given_up = "", False
        return True

    def adopt(self, version: ClassVersion) -> None:
        """Put a snapshot's version in force; LevelError if the class cannot run it."""
        if version.number > self.version:
            self.failed_migration, self.has_given_up = "", False
        self._adopt(version, self.check(version, held=self.is_held))

    # The state: see `DurableMachine`

    def open(self, directory: Path) -> int:
        """Open or create the database."""
        self._opened = DatabaseFile(directory, self._row_factory)
        return self._opened.tables.last_index()

    def close(self) -> None:
        """Close the database."""
        if self._opened is not None:
            self._opened.close()
        self._opened, self._group = None, []

    def is_missing_from(self, directory: Path) -> bool:
        """Return whether a file is open, and this directory has another one or none."""
        return self._opened is not None and not self._opened.is_in(directory)

    def commit(self, index: int, note: bytes) -> None:
        """Commit the group with its note."""
        self._file.tables.commit(index, note)
        self._group.clear()
        self._file.maybe_checkpoint()

    def notes(self, after: int) -> Iterable[bytes]:
        """Return the notes above an index."""
        return self._file.tables.notes(after)

    def forget(self, through: int) -> None:
        """Delete the notes up to an index."""
        self._file.tables.forget(through)

    def sync(self) -> None:
        """Make all commits durable."""
        self._file.checkpoint()

    def verify(self) -> None:
        """Read all pages, indexes and rows."""
        tables = self._file.tables
        finding = scan(tables)
        if finding.code == MALFORMED or (finding.code and not self._may_have_wrong_sum()):
            raise UnusableStateError.of(tables.directory, finding.why)

    def _may_have_wrong_sum(self) -> bool:
        """Return whether this schema could spoil its sum below level 8, and was in use then."""
        tables = self._file.tables
        with tables.as_failures():
            if has_exact_sum(tables.sqlite):
                return False
        scripts = {n: sql for n, sql in self._scripts.items() if n <= tables.version}
        return can_miscount(scripts.values()) or any(
            adds_boolean_text(statement.words)
            for number, script in scripts.items()
            for statement in statements_of(script, number, self.level)
        )

    def digest(self) -> int:
        """Return the sum of the rows' hashes, plus the version of the tables."""
        if self._opened is None:
            return 0
        tables = self._opened.tables
        return tables.sum + tables.version

    def snapshot(self) -> Iterable[bytes]:
        """Return the file in chunks; commands may be applied between two of them."""
        clears = self.level >= WITH_CLEARED_COPIES and self.clears_copies
        chunks = self._file.freeze(clears_free_pages=clears)
        return chunks if self.level >= WITH_EXACT_ROW_SUMS else without_stamp(chunks)

    def restore(self, chunks: Iterable[bytes]) -> None:
        """Run all steps of `restore_in_steps`."""
        run_steps(self.restore_in_steps(chunks))

    def restore_in_steps(self, chunks: Iterable[bytes]) -> Steps[list[object]]:
        """Replace the file by a snapshot's."""
        directory = self._file.tables.directory
        self.close()
        yield from write_file(directory, chunks)
        self.open(directory)
        return []
