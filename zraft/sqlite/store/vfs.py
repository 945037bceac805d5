"""The VFS of one connection: it opens names that start with `zraft:` in the cluster.

Every other name is a local file, as in `sqlite3`: temporary tables, and the target of
`VACUUM INTO`. https://www.sqlite.org/c3ref/vfs.html describes the methods.
"""

import os
from functools import partial
from types import SimpleNamespace

import apsw

from zraft import clock
from zraft.sqlite.store import errors
from zraft.sqlite.store.cluster import SharedCluster
from zraft.sqlite.store.file import File, Owner
from zraft.sqlite.store.local_files import LocalFile

PREFIX = "zraft:"

SECTOR_BYTES = 512  # the smallest, so that SQLite journals only the pages that it changes
TRAITS = (
    apsw.SQLITE_IOCAP_SAFE_APPEND
    | apsw.SQLITE_IOCAP_SEQUENTIAL
    | apsw.SQLITE_IOCAP_POWERSAFE_OVERWRITE
)

_LOCAL = apsw.VFS("zraft-local", base="")


class Vfs(apsw.VFS):
    """SQLite finds this by its `name`. A connection keeps it alive, and it ends with that.

    Each connection has its own, so that any failed call counts against the right transaction.
    """

    def __init__(self, cluster: SharedCluster) -> None:
        self.name = f"zraft-{id(self):x}"
        super().__init__(self.name, base="")
        owner = Owner(cluster)
        self.query = owner.query
        counted = owner.calls.counted
        vars(self).update(
            xOpen=counted(partial(_open, owner)),
            xDelete=counted(_delete),
            xAccess=counted(_access),
            xFullPathname=counted(_full_pathname),
            xSleep=counted(_sleep),
        )


def _open(owner: Owner, name: str | apsw.URIFilename | None, flags: list[int]) -> object:
    wanted = flags[0]
    # SQLite would then ignore a failed commit. It may still read one, to recover a local file.
    if wanted & apsw.SQLITE_OPEN_SUPER_JOURNAL and wanted & apsw.SQLITE_OPEN_CREATE:
        raise errors.cannot_open("a transaction cannot write to several databases")
    path = name.filename() if isinstance(name, apsw.URIFilename) else name or ""
    if not path.startswith(PREFIX):
        is_shared = path and wanted & (apsw.SQLITE_OPEN_MAIN_DB | apsw.SQLITE_OPEN_WAL)
        return LocalFile(path, name, flags) if is_shared else apsw.VFSFile("", name, flags)
    if wanted & apsw.SQLITE_OPEN_WAL:  # its commits would stay in this process
        raise errors.cannot_open("a database in the cluster cannot use WAL")
    if not wanted & apsw.SQLITE_OPEN_MAIN_DB:
        # A journal. No other process needs it, and no signal can interrupt this file's C code.
        return apsw.VFSFile("memdb", None, flags)
    if isinstance(name, apsw.URIFilename) and (
        name.uri_boolean("nolock", False) or name.uri_boolean("immutable", False)
    ):
        raise errors.cannot_open("a database in the cluster cannot use nolock or immutable")
    flags[1] = wanted
    may_create = bool(wanted & apsw.SQLITE_OPEN_CREATE)
    return _methods_of(File(owner, path.removeprefix(PREFIX), may_create=may_create), owner)


def _methods_of(file: File, owner: Owner) -> SimpleNamespace:
    counted = owner.calls.counted
    return SimpleNamespace(
        xLock=counted(file.lock),
        xUnlock=counted(file.unlock),
        xClose=counted(file.close),
        xFileSize=counted(file.size),
        xRead=owner.calls.begun(file.read),
        xWrite=counted(file.write),
        xTruncate=counted(file.truncate),
        xFileControl=counted(file.control),
        # Constants, as functions in C: SQLite takes no error from the first two, not even Ctrl-C.
        xSectorSize=partial(int, SECTOR_BYTES),
        xDeviceCharacteristics=partial(int, TRAITS),
        xCheckReservedLock=partial(bool, False),
        xSync=bool,  # nothing to do: the commit itself is durable
    )


def _delete(name: str, syncs_directory: bool) -> None:
    try:
        if not name.startswith(PREFIX):
            _LOCAL.xDelete(name, syncs_directory)
    except apsw.IOError as error:
        # SQLite ignores the error for a missing file, but it would count as a failed call.
        if getattr(error, "extendedresult", 0) != apsw.SQLITE_IOERR_DELETE_NOENT:
            raise


def _access(name: str, flags: int) -> bool:
    """No journal outlives its connection, so there is never one to recover from."""
    return not name.startswith(PREFIX) and _LOCAL.xAccess(name, flags)


def _sleep(microseconds: int) -> int:
    """Wait for a busy file. APSW would keep the GIL, and so stop all threads."""
    clock.pause(microseconds / 1000)
    return microseconds


def _full_pathname(name: str) -> str:
    # Not the local VFS: its "OK, through a symlink" would reach us as an error.
    return name if name.startswith(PREFIX) else os.path.realpath(name)
