"""One open database. A group of commands is a transaction, and each command a savepoint in it."""

import sqlite3
import weakref
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from zraft.errors import UnusableStateError
from zraft.machine.base import Ctx
from zraft.machine.database.connection import DatabaseConnection, RowFactory
from zraft.machine.database.functions import Functions
from zraft.machine.database.row_sums import RowSums
from zraft.machine.database.rules import COMMAND, MAX_ROW_BYTES, OWN, QUERY, Rules
from zraft.machine.database.stamps import mark_exact_sum
from zraft.machine.inner_iterations import inner_iterations

OFFER_STEPS = 1_000
"""Of SQLite's program, between two inner iterations. An UPDATE takes about 100 for each row,
however large the row is."""

_SETUP = """
    PRAGMA locking_mode = EXCLUSIVE;  -- no other program can change the file, or delay a checkpoint
    PRAGMA page_size = 4096;
    PRAGMA auto_vacuum = NONE;
    PRAGMA journal_mode = WAL;
    PRAGMA synchronous = NORMAL;      -- only SQLite's checkpoints sync
    PRAGMA checkpoint_fullfsync = ON;
    PRAGMA wal_autocheckpoint = 0;    -- see `DatabaseFile`
    PRAGMA cache_size = -16384;       -- KiB
    PRAGMA mmap_size = 0;             -- a failed read must be an error, not a signal
    PRAGMA secure_delete = FAST;
    PRAGMA trusted_schema = ON;       -- a DEFAULT may call the replaced functions
    PRAGMA foreign_keys = ON;
    PRAGMA recursive_triggers = ON;   -- or REPLACE would delete rows without their triggers
    BEGIN IMMEDIATE;
    CREATE TABLE IF NOT EXISTS zraft_notes (log_index INTEGER PRIMARY KEY, note BLOB);
    CREATE TABLE IF NOT EXISTS zraft_sum (id INTEGER PRIMARY KEY, value INTEGER);
    INSERT OR IGNORE INTO zraft_sum VALUES (0, 0);
    COMMIT;
"""

_IMMUTABLE_SETUP = """
    PRAGMA cache_size = -16384;
    PRAGMA mmap_size = 0;
    PRAGMA trusted_schema = ON;
"""


class Tables:
    """SQLite's connection, with the rules and the digest. Methods raise StateFilesError."""

    def __init__(
        self, path: Path | None, row_factory: RowFactory, *, is_immutable: bool = False
    ) -> None:
        """Open or create a file; without a path, a database in memory.

        An immutable file is only read, without a lock and without its WAL. It must not change.
        """
        name = f"{path.absolute().as_uri()}?mode=ro&immutable=1" if path and is_immutable else path
        self.directory = Path() if path is None else path.parent
        self.rules = rules = Rules(self.directory)
        self.recounts = 0
        self._checks_keys = True
        self._unread: set[sqlite3.Cursor] = set()
        with self.as_failures(), ExitStack() as opened:
            self.sqlite = sqlite = sqlite3.connect(
                name or ":memory:",
                timeout=0,
                isolation_level=None,
                check_same_thread=False,
                uri=is_immutable,
            )
            opened.callback(sqlite.close)
            sqlite.setlimit(sqlite3.SQLITE_LIMIT_LENGTH, MAX_ROW_BYTES)
            sqlite.setlimit(sqlite3.SQLITE_LIMIT_VARIABLE_NUMBER, 32_766)  # builds differ
            self.functions = Functions(sqlite, rules)
            opened.callback(self.functions.close)
            self.sums = RowSums(sqlite, rules)
            self._execute = sqlite.cursor().execute  # for each command; a new cursor costs more
            sqlite.executescript(_IMMUTABLE_SETUP if is_immutable else _SETUP)
            if is_immutable:
                self.sums.load_full_text()
            else:
                self.sums.create_triggers()
            self.sum = self.sums.read()
            """The sum of all rows after the last call."""
            self.version: int = sqlite.execute("PRAGMA user_version").fetchone()[0]
            """That of the last script that has run."""
            sqlite.set_authorizer(rules.authorize)
            # This also lets Python handle signals, such as that of the queries' timer.
            sqlite.set_progress_handler(inner_iterations.offer, OFFER_STEPS)
            self.connection = DatabaseConnection(
                sqlite, rules, self._unread, row_factory, self.functions.forget_times
            )
            self.close = weakref.finalize(self.connection, opened.pop_all().close)
            """Close the database, and drop the open group."""

    @contextmanager
    def as_failures(self) -> Iterator[None]:
        """Stop the node at any error of zraft's own statements in this block."""
        try:
            yield
        except sqlite3.Error as error:
            raise self.rules.as_failure(error) from error
        except UnicodeDecodeError as error:  # in SQLite's message about a damaged definition
            raise UnusableStateError.of(self.directory, "their schema is damaged") from error

    @contextmanager
    def limited_to(self, steps: int) -> Iterator[None]:
        """Interrupt each statement in this block after about so many steps of its program."""
        self.sqlite.set_progress_handler(lambda: True, steps)
        try:
            yield
        finally:
            self.sqlite.set_progress_handler(inner_iterations.offer, OFFER_STEPS)

    def suspend_foreign_keys(self) -> None:
        """Switch them off for the next group. SQLite can do that only between transactions."""
        self.sqlite.executescript("PRAGMA foreign_keys = OFF")
        self._checks_keys = False

    # Calls

    def begin_query(self, ctx: Ctx) -> None:
        """Let `connection` read. `end_call` must follow."""
        self.functions.ctx, self.rules.mode = ctx, QUERY

    def begin_command(self, ctx: Ctx) -> None:
        """Let `connection` write. `end_command` must follow."""
        execute = self._execute
        try:
            if not self.sqlite.in_transaction:
                execute("BEGIN")
            # This resets last_insert_rowid() and changes(), which a restart would change.
            execute("REPLACE INTO zraft_sum VALUES (0, ?)", (self.sum,))
            execute("SAVEPOINT command")
        except sqlite3.Error as error:
            raise self.rules.as_failure(error) from error
        self.functions.ctx = ctx
        self.rules.mode = COMMAND
        self.rules.has_failed_statement = False
        self.sums.miscounts.deletes.clear()

    def maybe_recount(self) -> None:
        """Correct the sum, if the last command has gone on after an error that may spoil it."""
        if self.sums.miscounts.deletes:
            with self.as_failures():
                self.sums.add(self.sums.scan_all() - self.sum)
                self.sum = self.sums.read()
                mark_exact_sum(self.sqlite)
            self.recounts += 1

    def flush_full_text(self) -> None:
        """Let FTS5 write what it has buffered, so that an error is the running command's."""
        mode = self.rules.mode
        self.rules.mode = OWN
        try:
            self.sqlite.execute("SAVEPOINT full_text")
            self.sqlite.execute("RELEASE full_text")
        except sqlite3.Error as error:
            self.rules.mode = mode
            self.rules.on_error(error)
        self.rules.mode = mode

    def end_call(self) -> None:
        """End the class's use of `connection`; raise a failure, even one that it has caught."""
        rules = self.rules
        rules.mode, rules.refusal = OWN, ""
        if self._unread:
            for cursor in [*self._unread]:
                cursor.close()
            self._unread.clear()  # only now: the queries' timer may interrupt the loop
        if rules.failure is not None:
            raise rules.failure

    def end_command(self, *, keep: bool) -> None:
        """Keep or undo a command. If SQLite has ended the transaction, its group is undone."""
        self.end_call()
        try:
            if self.sqlite.in_transaction:
                if not keep:
                    self.sqlite.execute("ROLLBACK TO command")
                self._execute("RELEASE command")
            self.sum = self.sums.read()
        except sqlite3.Error as error:
            raise self.rules.as_failure(error) from error

    # The journal

    def commit(self, index: int, note: bytes) -> None:
        """End the group."""
        with self.as_failures():
            self.sqlite.execute("INSERT INTO zraft_notes VALUES (?, ?)", (index, note))
            self.sqlite.commit()
            if not self._checks_keys:
                self.sqlite.executescript("PRAGMA foreign_keys = ON")
                self._checks_keys = True

    def last_index(self) -> int:
        """Return the index of the last commit, or 0."""
        with self.as_failures():
            return self.sqlite.execute("SELECT max(log_index) FROM zraft_notes").fetchone()[0] or 0

    def notes(self, after: int) -> Iterator[bytes]:
        """Yield the notes above an index. No statement stays open between two of them."""
        select = "SELECT * FROM zraft_notes WHERE log_index > ? ORDER BY log_index LIMIT 1"
        with self.as_failures():
            while row := self.sqlite.execute(select, (after,)).fetchone():
                after, note = row
                yield note

    def forget(self, through: int) -> None:
        """Delete the notes up to an index."""
        with self.as_failures():
            self.sqlite.execute("DELETE FROM zraft_notes WHERE log_index <= ?", (through,))
