"""SQLite's errors as zraft's, with advice and an exit code."""

import sqlite3
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import apsw

from zraft.advice import suggest
from zraft.errors import (
    ControlError,
    ForeignDataError,
    Full,
    LockBusy,
    NotFound,
    OutcomeUnknown,
    StorageError,
    Unavailable,
    ZraftError,
)
from zraft.sqlite.dbapi.errors import translate
from zraft.sqlite.store.errors import advice_of, may_be_applied
from zraft.storage.files import io_error


class NoSuchDatabase(NotFound):
    """The cluster has no database of a name."""

    def __init__(self, name: str) -> None:
        super().__init__(f'the cluster has no database "{name}"', try_=suggest("sqlite list"))


def file_error(action: str, path: Path, error: OSError) -> StorageError:
    """Return the error of a `DiskStep` on a user's file. The usual advice is for a node's."""
    failure = io_error(action, path, error)
    if isinstance(error, PermissionError):
        failure.advice = ("check who may use the file and its directory",)
    return failure


@contextmanager
def explained(name: str, what: str) -> Iterator[None]:
    """Translate the errors of work on a database. `what` says that this work has failed."""
    try:
        yield
    except apsw.CantOpenError as error:  # an unknown format
        raise _damaged(name, what, error) from error
    except apsw.Error as error:
        raise _of_sqlite(name, what, translate(error)) from error
    except sqlite3.Error as error:
        raise _of_sqlite(name, what, error) from error
    except UnicodeDecodeError as error:
        why = "its result has a text that is not UTF-8"
        raise ControlError(what, why=why, try_="select CAST(column AS BLOB)") from error
    except ZraftError as error:
        raise _of_client(what, error) from error.__cause__


def _of_sqlite(name: str, what: str, error: sqlite3.Error) -> ZraftError:
    code, why = getattr(error, "sqlite_errorcode", 0), str(error)
    if code == apsw.SQLITE_IOERR_COMMIT_ATOMIC:
        return OutcomeUnknown(
            f'it is unknown whether "{name}" has changed',
            why="the commit was sent, but the cluster did not answer in time",
            try_=suggest("sqlite shell", name, note="to find out, read after BEGIN IMMEDIATE"),
        )
    if isinstance(error.__cause__, ZraftError):
        return _of_client(what, error.__cause__)
    match code & 0xFF:
        case apsw.SQLITE_BUSY:
            advice = (suggest("sqlite list", name), "--timeout 2m    waits longer for the turn")
            return LockBusy(what, why=why, try_=advice)
        case apsw.SQLITE_CORRUPT | apsw.SQLITE_NOTADB:
            return _damaged(name, what, error)
        case apsw.SQLITE_IOERR:
            return Unavailable(what, why=why)
        case _:
            return ControlError(what, why=why)


def _of_client(what: str, error: ZraftError) -> ZraftError:
    if may_be_applied(error):  # not the write that commits, so the outcome is known
        return Unavailable(
            what, why="the cluster did not answer in time", try_=suggest("cluster status")
        )
    if isinstance(error, Full):
        # The store's own advice is to delete keys, which would damage a database.
        advice = (
            suggest("sqlite list", note="shows what you could drop"),
            "or raise store.max_bytes",
        )
        return Full(f"{what}, because the store is full", why=error.why, try_=advice)
    error.advice = advice_of(error)
    return error


def _damaged(name: str, what: str, error: Exception) -> ZraftError:
    return ForeignDataError(
        f'{what}, because "{name}" cannot be read',
        why=str(error),
        try_="restore a backup; or import an export after: " + suggest("sqlite drop", name),
    )
