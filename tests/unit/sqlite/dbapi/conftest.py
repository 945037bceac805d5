"""A local file behind a VFS that records what it is told, and fails on demand."""

import sqlite3
from contextlib import ExitStack, closing

import apsw
import pytest

from zraft.sqlite.dbapi.connection import Connection, Target
from zraft.sqlite.file_controls import WILL_WRITE


class Disk(apsw.VFS):
    """Has one database, with the table `t` and its rows 1, 2 and 3."""

    def __init__(self, path, stack):
        self.name = str(path)
        super().__init__(self.name, "")
        self.stack = stack
        self.will_write = False
        self.first_locks = []  # for each first lock, whether a write was announced
        self.level = apsw.SQLITE_LOCK_NONE
        self.pragmas = []
        self.hooks = {}  # by the name of a method of the file: what its next call does first
        with closing(sqlite3.connect(self.name)) as db:
            db.executescript(
                """PRAGMA synchronous = OFF;
                CREATE TABLE t(a PRIMARY KEY); INSERT INTO t VALUES (1), (2), (3);
                CREATE TABLE unread(a); INSERT INTO unread VALUES (zeroblob(3000)), (1),
                    (zeroblob(3000)), (zeroblob(3000));"""
            )

    def connect(self, **options):
        db = Connection(Target(self.name, self.name), **options)
        self.stack.callback(db.close)
        return db

    def fail(self, method, error):
        """Let the next call of a method raise."""

        def hook():
            raise error

        self.hooks[method] = hook

    def stored(self):
        """Return what another program finds in `t`."""
        with closing(sqlite3.connect(self.name, timeout=0)) as db:
            return [a for (a,) in db.execute("SELECT a FROM t ORDER BY a")]

    def xOpen(self, name, flags):  # noqa: N802
        if flags[0] & apsw.SQLITE_OPEN_MAIN_DB:
            return File(self, name, flags)
        return apsw.VFSFile("", name, flags)


class File(apsw.VFSFile):
    def __init__(self, disk, name, flags):
        super().__init__("", name, flags)
        self.disk = disk

    def run_hook(self, method):
        if hook := self.disk.hooks.pop(method, None):
            hook()

    def xRead(self, amount, offset):  # noqa: N802
        self.run_hook("xRead")
        return super().xRead(amount, offset)

    def xSync(self, flags):  # noqa: N802
        self.run_hook("xSync")

    def xLock(self, level):  # noqa: N802
        self.run_hook("xLock")
        if level == apsw.SQLITE_LOCK_SHARED:
            self.disk.first_locks.append(self.disk.will_write)
        super().xLock(level)
        self.disk.level = level

    def xUnlock(self, level):  # noqa: N802
        self.run_hook("xUnlock")
        super().xUnlock(level)
        self.disk.level = level

    def xFileControl(self, op, pointer):  # noqa: N802
        if op == WILL_WRITE:
            self.disk.will_write = bool(pointer)
            return True
        if op == apsw.SQLITE_FCNTL_PRAGMA:
            pragma = apsw.VFSFcntlPragma(pointer)
            self.disk.pragmas.append((pragma.name, pragma.value))
        return False


@pytest.fixture
def disk(tmp_path):
    with ExitStack() as stack:
        disk = Disk(tmp_path / "db", stack)
        stack.callback(disk.unregister)
        yield disk


@pytest.fixture(params=[Connection, sqlite3.Connection], ids=["zraft", "sqlite3"])
def connect(request):
    """Opens a database in memory. The run on `sqlite3` checks the test itself."""
    with ExitStack() as stack:

        def connect(**options):
            db = stack.enter_context(closing(request.param(":memory:", **options)))
            db.executescript("CREATE TABLE t(a PRIMARY KEY); INSERT INTO t VALUES (1), (2), (3)")
            return db

        yield connect


@pytest.fixture
def db(connect):
    return connect()
