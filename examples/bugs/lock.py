"""A lock without a fencing token: a holder that has lost the lock still writes.

    zraft run --etcd --nemesis client -- python examples/bugs/lock.py bug        # or: repair

Two processes take turns to increment a counter in SQLite. It exits with 1 if an increment is lost.
"""

import sqlite3
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor
from contextlib import closing, contextmanager, suppress

from etcd_json import CallError, Etcd, arguments, put, unchanged

TTL_S = 10
WORK_S = 0.3  # so far below the ttl that the lease needs no renewal
POLL_S = 0.05

Work = Callable[[], object]


def increment_unfenced(etcd: Etcd, database: sqlite3.Connection, work: Work) -> bool:
    """The bug: the database takes a write from any process that once held the lock."""
    with locked(etcd):
        ((count,),) = database.execute("SELECT count FROM counter")
        work()
        database.execute("UPDATE counter SET count = ?", [count + 1])
        return True


def increment_fenced(etcd: Etcd, database: sqlite3.Connection, work: Work) -> bool:
    """The repair: a holder leaves its token before it reads, and that shuts out earlier ones."""
    with locked(etcd) as token:
        database.execute("UPDATE counter SET token = max(token, ?)", [token])
        ((count,),) = database.execute("SELECT count FROM counter")
        work()
        write = "UPDATE counter SET count = ? WHERE token = ?"
        return database.execute(write, [count + 1, token]).rowcount == 1


@contextmanager
def locked(etcd: Etcd) -> Iterator[int]:
    """Take the lock, and yield its token: the revision, which grows from holder to holder."""
    token = None
    while token is None:
        lease = etcd.insist("lease/grant", TTL=TTL_S)["ID"]
        try:
            if (token := _acquire(etcd, lease)) is not None:
                yield token
        finally:
            _revoke(etcd, lease)


def _acquire(etcd: Etcd, lease: str) -> int | None:
    """Wait for the lock. After an error, only revoking the lease makes sure that it is free."""
    request = {"compare": [unchanged("lock", 0)], "success": [put("lock", "held", lease)]}
    with suppress(CallError):
        while not (response := etcd.call("kv/txn", **request)).get("succeeded"):
            time.sleep(POLL_S)
        return int(response["header"]["revision"])
    return None


def _revoke(etcd: Etcd, lease: str) -> None:
    while True:
        try:
            etcd.call("lease/revoke", ID=lease)
        except CallError as error:
            if "lease not found" not in str(error):
                continue
        return


def open_counter(path: str) -> sqlite3.Connection:
    """Open the database, and create the counter unless it exists."""
    database = sqlite3.connect(path, isolation_level=None, timeout=60)
    database.execute("CREATE TABLE IF NOT EXISTS counter AS SELECT 0 AS count, 0 AS token")
    return database


def worker(path: str, is_repaired: bool, end: float) -> int:
    """Increment until the time is up; return how many increments the database took."""
    increment = increment_fenced if is_repaired else increment_unfenced
    etcd, taken = Etcd(), 0
    with closing(open_counter(path)) as database:
        while time.monotonic() < end:
            taken += increment(etcd, database, lambda: time.sleep(WORK_S))
            time.sleep(2 * POLL_S)  # lets the other worker have its turn
    return taken


def main() -> bool:
    """Run two workers; return whether the counter has all their increments."""
    is_repaired, end = arguments(__doc__)
    with tempfile.TemporaryDirectory() as directory, ProcessPoolExecutor(2) as pool:
        path = f"{directory}/counter.db"
        open_counter(path).close()
        workers = [pool.submit(worker, path, is_repaired, end) for _ in range(2)]
        increments = sum(one.result() for one in workers)
        with closing(open_counter(path)) as database:
            ((count,),) = database.execute("SELECT count FROM counter")
    print(f"{increments} increments; the counter is {count}")
    return bool(count == increments)


if __name__ == "__main__":
    sys.exit(0 if main() else 1)
