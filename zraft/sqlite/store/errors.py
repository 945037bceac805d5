"""The errors of a database in the store, as APSW's exceptions, which carry SQLite's codes."""

import apsw

from zraft.advice import Text, commands_of
from zraft.errors import Full, PermissionDenied, ZraftError
from zraft.sqlite.vfs_errors import Aftermath

NOT_COMMITTED = "nothing was committed"


def _coded(error: apsw.Error, code: int) -> apsw.Error:
    vars(error).update(result=code & 0xFF, extendedresult=code)  # as on those that APSW raises
    return error


def io_error(text: str) -> apsw.Error:
    """Return an error after which the same transaction may succeed from its start."""
    return _coded(apsw.IOError(text), apsw.SQLITE_IOERR)


def interrupted() -> apsw.Error:
    """Return the error for the rest of a transaction in which a call has failed."""
    text = "this transaction was interrupted, and cannot go on: roll it back, and close its cursors"
    return _coded(Aftermath(text), apsw.SQLITE_IOERR)


def cannot_open(text: str) -> apsw.Error:
    """Return the error for a name, a mode or a format that cannot be used."""
    return _coded(apsw.CantOpenError(text), apsw.SQLITE_CANTOPEN)


def damaged(key: bytes, how: str) -> apsw.Error:
    """Return the error for a key that does not fit the others."""
    text = (
        f"the key {key.decode()} {how}: keys of this database were changed directly,"
        " or a `zraft kv import` has not ended"
    )
    return _coded(apsw.CorruptError(text), apsw.SQLITE_CORRUPT)


def gone(what: str) -> apsw.Error:
    """Return the error of a connection that can never work again. Pools look for its code."""
    return _coded(apsw.IOError(f"{what}: connect again"), apsw.SQLITE_IOERR_VNODE)


def stale_snapshot() -> apsw.Error:
    """Return the error at which SQLite starts a statement again, if it has not read yet."""
    return _coded(apsw.BusyError("database is locked"), apsw.SQLITE_BUSY)


def locked(holder: str) -> apsw.Error:
    """Return the error at the end of the wait for the write lock.

    It is not BUSY, at which SQLite would wait once more. The DB-API layer reports it as BUSY.
    """
    return _coded(apsw.LockedError(f"database is locked: {holder}"), apsw.SQLITE_LOCKED)


def read_only(error: ZraftError) -> apsw.Error:
    """Return the error for a client that may not write."""
    text = f"attempt to write a readonly database: {error.why}"
    return _coded(apsw.ReadOnlyError(text), apsw.SQLITE_READONLY)


def too_large(limit_bytes: int) -> apsw.Error:
    """Return the error for a transaction past the limit."""
    text = (
        f"a transaction can change at most {limit_bytes / 1e6:,.0f} MB of a database in the"
        f" cluster; {NOT_COMMITTED}. Split it into several. Run a VACUUM or a migration of this"
        " size on an exported file instead: see docs/build/sqlite.md#rewrite-a-large-database"
    )
    return _coded(apsw.FullError(text), apsw.SQLITE_FULL)


def unknown_outcome() -> apsw.Error:
    """Return the error for a commit that may or may not have happened."""
    text = "the outcome of the commit is unknown; to find out, read after BEGIN IMMEDIATE"
    return _coded(apsw.IOError(text), apsw.SQLITE_IOERR_COMMIT_ATOMIC)


def may_be_applied(error: ZraftError) -> bool:
    """Return whether the write that has failed may take effect all the same."""
    return getattr(error, "maybe_applied", False)


def from_client(error: ZraftError) -> apsw.Error:
    """Return the error for any request that has failed, except the write that commits."""
    if may_be_applied(error):  # its text would say "unknown", but this write decides nothing
        what = f"the cluster did not answer in time; {NOT_COMMITTED}"
        status = [line for line in error.advice if _advises("cluster status", line)]
        return io_error(str(error.reworded(what, "", status)))
    if isinstance(error, Full):
        # Not the store's own advice, which is to delete keys: that would damage the database.
        text = (
            f"database or disk is full: {error.why}; {NOT_COMMITTED}. Raise the cluster's"
            " store.max_bytes, or drop a database that `zraft sqlite list` shows"
        )
        return _coded(apsw.FullError(text), apsw.SQLITE_FULL)
    if isinstance(error, PermissionDenied):
        return _coded(apsw.PermissionsError(str(error)), apsw.SQLITE_PERM)
    return io_error(str(error.reworded(error.what, error.why, advice_of(error))))


def advice_of(error: ZraftError) -> tuple[Text, ...]:
    """Return an error's advice, without that about keys, such as a stale read of one."""
    return tuple(line for line in error.advice if not _advises("kv", line))


def _advises(kind: str, line: Text) -> bool:
    return any(command.is_one_of(kind) for command in commands_of(line))
