"""A connection that a program forgets is closed in good order."""

import subprocess
import sys

import pytest

pytestmark = pytest.mark.slow

PROGRAM = """
import sys
from zraft.sqlite.dbapi.connection import Connection, Target
from zraft.sqlite.store import vfs
from zraft.sqlite.store.cluster import SharedCluster

def forget_a_connection():
    files = vfs.Vfs(SharedCluster(None))  # a local file needs no client
    db = Connection(Target(sys.argv[1], files.name))
    db.executescript("CREATE TABLE t(a); BEGIN; INSERT INTO t VALUES (1)")
    # Only Python's last collection frees it, together with the code of the VFS.
    vfs.forgotten = db.cycle = db

forget_a_connection()
"""


def test_an_exit_within_a_transaction_rolls_it_back_and_does_not_crash(tmp_path):
    done = subprocess.run(
        [sys.executable, "-c", PROGRAM, tmp_path / "db"],
        capture_output=True,
        text=True,
        check=False,
    )
    assert (done.returncode, done.stderr) == (0, "")
    assert [path.name for path in tmp_path.iterdir()] == ["db"]


SHARED = """
import threading
from zraft.sqlite import connect

class Store:
    def __del__(self):
        self.db.close()
        print("closed")

store, has_begun = Store(), threading.Event()
store.db = connect(":memory:", check_same_thread=False)
store.db.create_function("begin_", 0, has_begun.set)
store.db.create_function("wait", 0, threading.Event().wait)
threading.Thread(target=store.db.execute, args=["SELECT begin_(), wait()"], daemon=True).start()
has_begun.wait()
"""


@pytest.mark.thorough
def test_a_finalizer_closes_a_connection_in_whose_call_python_has_stopped_a_thread():
    done = subprocess.run(
        [sys.executable, "-c", SHARED], capture_output=True, text=True, check=False, timeout=60
    )
    assert (done.returncode, done.stdout, done.stderr) == (0, "closed\n", "")
