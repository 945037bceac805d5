"""The cache file among real processes: their exits, kills and forks, gevent, and a full disk."""

import json
import os
import subprocess
import sys
from contextlib import closing, contextmanager

import pytest

import zraft.sqlite

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

ROWS = 400
PRELUDE = """
import glob, logging, os, sys, zraft.sqlite
logging.disable()  # a busy machine makes transactions slow
from zraft.sqlite.store import slots
slots.SPARE_BYTES = 0
def connect():
    return zraft.sqlite.connect(sys.argv[1], timeout=60, isolation_level=None)
def total():
    db = connect()
    ((value,),) = db.execute("SELECT sum(v) FROM wide").fetchall()
    db.close()
    return value
def files():
    return len(glob.glob(os.environ["XDG_CACHE_HOME"] + "/zraft/sqlite/*"))
"""
IDLE = "print(total(), flush=True); sys.stdin.read()"


class Host:
    def __init__(self, name, directory):
        self.name, self.directory = name, directory
        self.environ = os.environ | {"XDG_CACHE_HOME": str(directory)}

    def command(self, code, before=""):
        return [sys.executable, "-W", "error", "-c", before + PRELUDE + code, self.name]

    def run(self, code, before="", inside=()):
        command = [*inside, *self.command(code, before)]
        done = subprocess.run(command, env=self.environ, capture_output=True, check=False)
        assert (done.returncode, done.stderr.decode()) == (0, "")
        return [json.loads(word) for word in done.stdout.split()]

    @contextmanager
    def idle(self):
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        with subprocess.Popen(self.command(IDLE), env=self.environ, **pipes) as process:
            assert process.stdout.readline() == b"0\n"
            yield process

    def files(self):
        return list(self.directory.glob("zraft/sqlite/*"))


@pytest.fixture
def host(name, tmp_path):
    with closing(zraft.sqlite.connect(name)) as db:
        db.execute(
            "CREATE TABLE wide AS WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n"
            f" LIMIT {ROWS}) SELECT 0 AS v, zeroblob(3000) AS pad FROM n"
        )
    return Host(name, tmp_path)


def test_rule_8_the_file_ends_with_the_last_process(host):
    with host.idle():
        assert host.run("print(total(), files())") == [0, 1]
        assert len(host.files()) == 1
    assert host.files() == []


def test_rule_8_the_next_process_deletes_what_a_killed_one_has_left(host):
    with host.idle() as process:
        process.kill()
    (path,) = host.files()
    with path.open("rb") as left:
        assert host.run(f"total(); print(os.stat('{path}').st_ino)") != [
            os.fstat(left.fileno()).st_ino
        ]
    assert host.files() == []


@pytest.mark.thorough
def test_rule_8_an_exit_handler_may_still_use_a_database(host):
    before = "import atexit; atexit.register(lambda: print(total(), files()))"
    assert (host.run("total()", before), host.files()) == ([0, 0], [])


@pytest.mark.thorough
def test_rule_8_forks_share_the_file_and_leave_it_to_their_parent(host):
    code = """
import warnings; warnings.simplefilter("ignore", DeprecationWarning)
total()
for writes in False, True:
    if not os.fork():
        if writes:
            connect().execute("UPDATE wide SET v = 1")
        sys.exit()
    os.wait()
    print(files(), total(), flush=True)
"""
    assert (host.run(code), host.files()) == ([1, 0, 1, ROWS], [])


def test_rule_8_a_daemon_deletes_the_file_that_its_parent_has_opened(host):
    code = """
import warnings; warnings.simplefilter("ignore", DeprecationWarning)
total()
if os.fork():
    os._exit(0)
import time
while os.getppid() == parent:
    time.sleep(0.01)
print(total(), files())
"""
    assert (host.run(code, "import os; parent = os.getpid()"), host.files()) == ([0, 1], [])


@pytest.mark.thorough
def test_greenlets_read_whole_snapshots_while_others_write(host):
    code = """
import gevent
def write():
    db = connect()
    for step in range(10):
        rows = 200 if step % 2 else 2
        db.execute("UPDATE wide SET v = v + iif(rowid % 2, 1, -1) WHERE rowid <= ?", [rows])
def read():
    return sum(abs(total()) for _ in range(10))
jobs = gevent.joinall([gevent.spawn(job) for job in (write, read, write, read)], raise_error=True)
print(sum(job.value or 0 for job in jobs), files())
"""
    before = "from gevent import monkey; monkey.patch_all()"
    assert (host.run(code, before), host.files()) == ([0, 1], [])


@pytest.mark.thorough
@pytest.mark.needs("namespaces")
@pytest.mark.parametrize("options", ["size=300k", "ro"])
def test_rule_7_a_full_or_read_only_disk_fails_no_query(host, options):
    mount = f'mount -t tmpfs -o {options} none "$XDG_CACHE_HOME" && exec "$@"'
    inside = "unshare", "--map-current-user", "--keep-caps", "--mount", "sh", "-c", mount, "sh"
    code = """
# As if another program always took the room just after our look at it.
statvfs, os.fstatvfs = os.statvfs, lambda _: os.statvfs_result([1 << 20] * 10)
print(total())
connect().execute("UPDATE wide SET v = 1")
print(total(), total(), files() and statvfs(os.environ["XDG_CACHE_HOME"]).f_bavail)
"""
    assert host.run(code, inside=inside) == [0, ROWS, ROWS, 0]
