"""APSW's exceptions as those of `sqlite3`."""

import sqlite3

import apsw

CLOSED_DATABASE = "Cannot operate on a closed database."

_KINDS: dict[type[apsw.Error], tuple[int, type[sqlite3.Error]]] = {
    apsw.SQLError: (apsw.SQLITE_ERROR, sqlite3.OperationalError),
    apsw.InternalError: (apsw.SQLITE_INTERNAL, sqlite3.InternalError),
    apsw.PermissionsError: (apsw.SQLITE_PERM, sqlite3.OperationalError),
    apsw.AbortError: (apsw.SQLITE_ABORT, sqlite3.OperationalError),
    apsw.BusyError: (apsw.SQLITE_BUSY, sqlite3.OperationalError),
    apsw.LockedError: (apsw.SQLITE_LOCKED, sqlite3.OperationalError),
    apsw.NoMemError: (apsw.SQLITE_NOMEM, sqlite3.OperationalError),
    apsw.ReadOnlyError: (apsw.SQLITE_READONLY, sqlite3.OperationalError),
    apsw.InterruptError: (apsw.SQLITE_INTERRUPT, sqlite3.OperationalError),
    apsw.IOError: (apsw.SQLITE_IOERR, sqlite3.OperationalError),
    apsw.CorruptError: (apsw.SQLITE_CORRUPT, sqlite3.DatabaseError),
    apsw.NotFoundError: (apsw.SQLITE_NOTFOUND, sqlite3.InternalError),
    apsw.FullError: (apsw.SQLITE_FULL, sqlite3.OperationalError),
    apsw.CantOpenError: (apsw.SQLITE_CANTOPEN, sqlite3.OperationalError),
    apsw.ProtocolError: (apsw.SQLITE_PROTOCOL, sqlite3.OperationalError),
    apsw.EmptyError: (apsw.SQLITE_EMPTY, sqlite3.OperationalError),
    apsw.SchemaChangeError: (apsw.SQLITE_SCHEMA, sqlite3.OperationalError),
    apsw.TooBigError: (apsw.SQLITE_TOOBIG, sqlite3.DataError),
    apsw.ConstraintError: (apsw.SQLITE_CONSTRAINT, sqlite3.IntegrityError),
    apsw.MismatchError: (apsw.SQLITE_MISMATCH, sqlite3.IntegrityError),
    apsw.MisuseError: (apsw.SQLITE_MISUSE, sqlite3.InterfaceError),
    apsw.NoLFSError: (apsw.SQLITE_NOLFS, sqlite3.DatabaseError),
    apsw.AuthError: (apsw.SQLITE_AUTH, sqlite3.DatabaseError),
    apsw.FormatError: (apsw.SQLITE_FORMAT, sqlite3.DatabaseError),
    apsw.RangeError: (apsw.SQLITE_RANGE, sqlite3.InterfaceError),
    apsw.NotADBError: (apsw.SQLITE_NOTADB, sqlite3.DatabaseError),
    apsw.ExtensionLoadingError: (apsw.SQLITE_ERROR, sqlite3.OperationalError),
}
"""SQLite's result code and `sqlite3`'s class. An exception that a VFS raises carries no code."""


def translate(error: apsw.Error) -> sqlite3.Error:
    """Return what `sqlite3` would raise, with the same message, code and cause."""
    translated = _counterpart(error)
    translated.__cause__ = error.__cause__  # also hides APSW's exception from the traceback
    return translated


def with_code(error: sqlite3.Error, code: int) -> sqlite3.Error:
    """Give an error the two attributes that name a result code of SQLite."""
    name = apsw.mapping_extended_result_codes.get(code) or apsw.mapping_result_codes.get(code)
    error.sqlite_errorcode = code
    error.sqlite_errorname = str(name or "unknown")
    return error


def _counterpart(error: apsw.Error) -> sqlite3.Error:
    message = str(error)
    if isinstance(error, apsw.ConnectionClosedError):
        return sqlite3.ProgrammingError(CLOSED_DATABASE)
    if isinstance(error, apsw.LockedError) and message.startswith("database is locked"):
        # The VFS has waited for the write lock. It avoids BUSY, which SQLite would retry.
        return with_code(sqlite3.OperationalError(message), apsw.SQLITE_BUSY)
    for kind in type(error).__mro__:
        if kind in _KINDS:
            code, counterpart = _KINDS[kind]
            return with_code(counterpart(message), max(code, getattr(error, "extendedresult", 0)))
    return sqlite3.ProgrammingError(message)  # APSW's own complaint, such as about parameters
