"""Which SQL a class may run, and what becomes of SQLite's errors.

Whatever could differ between two nodes with equal tables is refused. The refusals are replicated
results: never change one.
"""

import sqlite3
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final, NoReturn

from zraft.errors import StateFilesError, UnusableStateError
from zraft.machine.database.full_text import FullTextTables, used_shadow
from zraft.machine.database.triggers import Triggers, Write
from zraft.machine.interruptions import QueryTimeout
from zraft.machine.levels import WITH_DUMPS, WITH_EXACT_ROW_SUMS, WITH_FULL_TEXT
from zraft.machine.limits import query_timer
from zraft.machine.objects.exact_views import CallAborted

# SQLite asks the authorizer only when it prepares a statement, and Python caches statements by
# their text. So each begins with its mode, or a query could reuse a command's DELETE.
OWN: Final = ""
QUERY: Final = "/* query */ "
COMMAND: Final = "/* command */ "
MIGRATION: Final = "/* migration */ "

RESERVED = "zraft_"
"""The start of the names of zraft's own tables, triggers and functions."""

PRAGMAS = frozenset({"table_info", "table_xinfo", "index_info", "foreign_key_list"})
QUERY_PRAGMAS = PRAGMAS | {"index_list", "index_xinfo", "foreign_key_check"}
"""The results of the further ones may vary with SQLite's version, so no command gets them."""

MAX_ROW_BYTES = 64 << 20
ROW_LIMIT = f"a row or a value may have {MAX_ROW_BYTES >> 20} MiB"

_ON = frozenset({"on", "1", "true", "yes"})
_LOCAL_TABLES = frozenset(
    "dbstat sqlite_dbpage sqlite_stmt sqlite_temp_master bytecode tables_used".split()
)
_WRITES = frozenset({sqlite3.SQLITE_INSERT, sqlite3.SQLITE_UPDATE, sqlite3.SQLITE_DELETE})
_DEFINITIONS = frozenset(
    getattr(sqlite3, f"SQLITE_{verb}_{noun}")
    for verb in ("CREATE", "DROP")
    for noun in ("TABLE", "INDEX", "TRIGGER", "VIEW")
) | {sqlite3.SQLITE_ALTER_TABLE, sqlite3.SQLITE_REINDEX, sqlite3.SQLITE_DROP_VTABLE}
TEMPORARY = "used a temporary object, which a restart would lose"
_TRANSACTION = "used a statement of transactions; each command is one, and an exception undoes it"
_REFUSED = {
    sqlite3.SQLITE_TRANSACTION: _TRANSACTION,
    sqlite3.SQLITE_SAVEPOINT: _TRANSACTION,
    sqlite3.SQLITE_ATTACH: "used ATTACH or VACUUM; other files are not replicated",
    sqlite3.SQLITE_CREATE_VTABLE: "used a virtual table, whose rows cannot be compared",
    sqlite3.SQLITE_ANALYZE: "used ANALYZE, after which nodes could choose different plans",
}

_OF_STATEMENT = frozenset(
    getattr(sqlite3, f"SQLITE_{name}") for name in "ERROR CONSTRAINT MISMATCH TOOBIG RANGE".split()
)
"""The codes that every node gets alike. Any other one is this node's problem."""

_OUT_OF_STEP = (
    "a full-text index does not match its content. Each 'delete' must give the values that were"
    " indexed. To repair it: INSERT INTO name (name) VALUES ('rebuild')"
)

_UNNAMED = {3091: "SQLITE_CONSTRAINT_DATATYPE"}  # of a STRICT table; sqlite3 calls it "unknown"


class Rules:
    """Judges the statements of the running call, and remembers what its handlers must not hide."""

    def __init__(self, directory: Path) -> None:
        self.mode = OWN
        self.is_defining = False
        """Whether a CREATE, ALTER or DROP runs, for which SQLite uses its own tables."""
        self.is_local = False
        """Whether the object is a unit test's, whose statements are not in a transaction."""
        self.changed_by_query = ""
        """A table that a local object's query has written. 0.7.0 allowed that, so it only warns."""
        self.level = 0
        """That of the running migration."""
        self.full_text = FullTextTables()
        self.own_triggers: set[str] = set()
        self.triggers = Triggers()
        self.before_query: Callable[[str, tuple[str, ...], Any], None] | None = None
        """Gets each statement of a query, its words and its parameters: see `counts`."""
        self.refusal = ""
        self.failure: BaseException | None = None
        self.has_failed_statement = False
        self.is_suspect = False
        """Whether a command had an error that a mistake causes on all nodes, and damage on one."""
        self._directory = directory

    def authorize(
        self, action: int, first: str | None, second: str | None, db: str | None, by: str | None
    ) -> int:
        """Implement SQLite's authorizer. `by` is the trigger or the view that acts."""
        if self.mode == OWN or (by in self.own_triggers and first != "zraft_notes"):
            return sqlite3.SQLITE_OK
        name, detail = (first or "").lower(), (second or "").lower()
        if (name, detail) == ("sqlite_master", "rootpage") and not self.is_defining:
            return sqlite3.SQLITE_IGNORE  # reads as NULL: each node has other pages
        if (action, name) == (sqlite3.SQLITE_PRAGMA, "foreign_keys") and detail in _ON:
            return sqlite3.SQLITE_IGNORE  # many schemas begin with it
        if self._is_of_full_text(action, name, detail, db):
            return sqlite3.SQLITE_OK
        if why := self._judge(action, name, detail, db, by):
            self.refusal = self.refusal or why
            return sqlite3.SQLITE_DENY
        return sqlite3.SQLITE_OK

    def _is_of_full_text(self, action: int, name: str, detail: str, db: str | None) -> bool:
        if action == sqlite3.SQLITE_PRAGMA:  # FTS5 runs it. The class's words may not name it
            return name == "data_version" and self.full_text.is_used
        if (action, detail, db) != (sqlite3.SQLITE_CREATE_VTABLE, "fts5", "main"):
            return False
        if self.mode != MIGRATION or self.level < WITH_FULL_TEXT or name.startswith(RESERVED):
            return False
        self.full_text.is_used = True
        return True

    def _judge(self, action: int, name: str, detail: str, db: str | None, by: str | None) -> str:
        if name.startswith(RESERVED) or (action in _DEFINITIONS and detail.startswith(RESERVED)):
            return f"used a name that begins with {RESERVED}, which is reserved"
        if action in {sqlite3.SQLITE_SELECT, sqlite3.SQLITE_FUNCTION, sqlite3.SQLITE_RECURSIVE}:
            return ""
        if by is not None and name in self.full_text.shadows:  # in a view that is older than it
            return used_shadow(name)
        if action == sqlite3.SQLITE_READ:
            is_local = name in _LOCAL_TABLES and not (self.is_defining and db == "temp")
            return f"read {name}, which differs from node to node" if is_local else ""
        if action in _WRITES:
            return self._judge_write(action, name, detail, by)
        if action == sqlite3.SQLITE_PRAGMA:
            return self._judge_pragma(name)
        # For DROP COLUMN, SQLite passes the column's name in place of the database's.
        is_column = action == sqlite3.SQLITE_ALTER_TABLE and self.level >= WITH_EXACT_ROW_SUMS
        if db == "temp" and not is_column:
            return TEMPORARY
        if action in _DEFINITIONS:
            return "" if self.mode == MIGRATION else "changed the schema; add a version to `schema`"
        return _REFUSED.get(action, "used a statement that cannot be replicated")

    def _judge_pragma(self, name: str) -> str:
        if self.mode == QUERY and name not in QUERY_PRAGMAS:
            return f"used PRAGMA {name:.100}; a query may use {', '.join(sorted(QUERY_PRAGMAS))}"
        if self.mode == QUERY or name in PRAGMAS or (self.is_defining and name.endswith("_check")):
            return ""
        return f"used PRAGMA {name:.100}, which is not replicated"

    def _judge_write(self, action: int, table: str, column: str, by: str | None) -> str:
        if table in {"sqlite_master", "sqlite_temp_master"}:
            return ""  # SQLite protects them itself, and asks this at the first use of json_each
        if self.mode == QUERY:
            if not self.is_local:
                return f"is a query, but changed {table}"
            self.changed_by_query = table
        if (table, self.mode, by) == (
            "sqlite_sequence",
            MIGRATION,
            None,
        ) and self.level >= WITH_DUMPS:
            return ""  # a dump sets the counters
        if table.startswith("sqlite_") and action != sqlite3.SQLITE_DELETE and not self.is_defining:
            return f"changed {table}, which belongs to SQLite"
        return "" if by is None else self.triggers.judge(by, Write(action, table, column))

    def refuse(self, why: str) -> NoReturn:
        """Abort the call. This also works in a function of SQL, whose exceptions are dropped."""
        self.refusal = self.refusal or why
        raise CallAborted(self.refusal)

    def check(self) -> None:
        """Abort the call if anything in it has been refused or has failed."""
        why = self.refusal
        if why and self.is_local:
            self.refusal = ""
            raise sqlite3.ProgrammingError(f"in a cluster, this is refused: the method {why}")
        if why or self.failure is not None:
            raise CallAborted(why)

    def on_error(self, error: sqlite3.Error | MemoryError) -> NoReturn:
        """Raise what a method sees of an error in its statement."""
        self.check()
        self.has_failed_statement = True
        code = getattr(error, "sqlite_errorcode", 0)
        if code == sqlite3.SQLITE_CORRUPT_VTAB:
            error.args = (f"{error}: {_OUT_OF_STEP}",)
            self.is_suspect |= self.mode == COMMAND
            code = sqlite3.SQLITE_ERROR
        if code == sqlite3.SQLITE_TOOBIG:
            error.args = (f"{error}: {ROW_LIMIT}",)
        code &= 0xFF
        if self.mode == QUERY:
            # sqlite3 drops the timer's exception if it comes in a callback.
            if code == sqlite3.SQLITE_INTERRUPT or query_timer.has_expired:
                raise QueryTimeout(query_timer.reason) from None
            if code in {0, sqlite3.SQLITE_FULL, sqlite3.SQLITE_AUTH, *_OF_STATEMENT}:
                raise error  # FULL: a large sort has no room for its temporary file
        if isinstance(error, MemoryError) or (code and code not in _OF_STATEMENT):
            self.failure = error if isinstance(error, MemoryError) else self.as_failure(error)
            raise CallAborted from error
        if not code or self.mode == MIGRATION or self.is_local:
            raise error
        # SQLite's texts vary with its version. That of RAISE() is the class's own.
        is_own = error.sqlite_errorcode == sqlite3.SQLITE_CONSTRAINT_TRIGGER
        error.sqlite_errorname = _UNNAMED.get(error.sqlite_errorcode, error.sqlite_errorname)
        plain = type(error)(str(error) if is_own else error.sqlite_errorname)
        vars(plain).update(vars(error))
        raise plain from error

    def as_failure(self, error: sqlite3.Error) -> StateFilesError:
        """Return the error that stops this node."""
        code = getattr(error, "sqlite_errorcode", 0) & 0xFF
        why = f"{error} ({getattr(error, 'sqlite_errorname', type(error).__name__)})"
        if code == sqlite3.SQLITE_BUSY:
            why += ": another program has opened the file"
        is_damage = code in {0, sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB, *_OF_STATEMENT}
        return (UnusableStateError if is_damage else StateFilesError).of(self._directory, why)
