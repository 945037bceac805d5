"""A shop of two processes on zraft's own client, with four classic bugs that can be switched on.

    zraft run -n 1 --nemesis client --shrink -- python examples/bugs/shop.py leader

    job     a job that is delivered again is charged again
    watch   a copy of the prices goes on after `Compacted`
    lock    tickets are numbered under a lock, without its token
    leader  the leader numbers invoices, without its token
    sound   none of these

Each process does all of that work, with its books in SQLite. It exits with 1 if they are wrong.
"""

import multiprocessing
import signal
import sqlite3
import sys
import tempfile
import time
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from contextlib import closing, suppress
from typing import Any

import zraft
from zraft.errors import Compacted, LockLost, OutcomeUnknown, TimedOut, Unavailable

BUGS = ("job", "watch", "lock", "leader")
WORKERS = 2
ORDERS = TICKETS = INVOICES = 12
PRICES = 8
WORK_S = 0.25
TABLES = (
    "CREATE TABLE charge(number)",
    "CREATE TABLE ticket(number)",
    "CREATE TABLE invoice(number)",
    "CREATE TABLE fence(book, token)",
)


def execute(path: str, statement: str, *values: object) -> list[Any]:
    """Run one statement as a transaction of its own; return the first column."""
    with closing(sqlite3.connect(path, isolation_level=None, timeout=60)) as database:
        database.execute("PRAGMA synchronous = OFF")
        return [row[0] for row in database.execute(statement, values)]


class Worker:
    """One process of the shop."""

    def __init__(self, client: zraft.Client, path: str, bug: str) -> None:
        """`path` is the database."""
        self.client, self.path, self.bug = client, path, bug

    def count(self, book: str) -> int:
        """Return the number of rows in a table."""
        return len(execute(self.path, f"SELECT 1 FROM {book}"))

    def charge_orders(self) -> None:
        """A queue delivers at least once, so the charge has to recognize its order."""
        charge = "INSERT INTO charge SELECT ?"
        if self.bug != "job":
            charge += " EXCEPT SELECT number FROM charge"
        orders = self.client.queue("orders")
        while orders.size():
            with (
                suppress(LockLost, TimedOut, Unavailable, OutcomeUnknown),  # the job comes again
                orders.consume(visibility=10, timeout=1) as job,
            ):
                time.sleep(WORK_S)
                execute(self.path, charge, job.value)

    def sell_tickets(self) -> None:
        """Take turns at a lock."""
        while self.count("ticket") < TICKETS:
            with suppress(LockLost), self.client.lock("ticket", keep_waiting=True) as lock:
                self.append("ticket", 0 if self.bug == "lock" else lock.token)

    def write_invoices(self) -> None:
        """Lead for as long as possible, without any call but the renewals."""
        while self.count("invoice") < INVOICES:
            with suppress(LockLost), self.client.election("biller", keep_waiting=True) as leader:
                while not leader.lost.is_set() and self.count("invoice") < INVOICES:
                    self.append("invoice", 0 if self.bug == "leader" else leader.token)

    def append(self, book: str, token: int) -> None:
        """Add the next number. A holder leaves its token first, to shut out earlier ones."""
        execute(self.path, "INSERT INTO fence VALUES (?, ?)", book, token)
        number = self.count(book) + 1
        time.sleep(WORK_S)
        is_newest = "? = (SELECT max(token) FROM fence WHERE book = ?)"
        execute(self.path, f"INSERT INTO {book} SELECT ? WHERE {is_newest}", number, token, book)

    def copy_prices(self) -> int:
        """Follow the prices up to the last; return how many the copy has."""
        kv, copy, revision = self.client.kv, set[bytes](), 1
        last = b"prices/%d" % PRICES
        while last not in copy:
            try:
                for event in kv.watch("prices/", from_revision=revision, keep_waiting=True):
                    copy.add(event.key)
                    if event.key == last:
                        break
            except Compacted as error:
                revision = error.oldest
                if self.bug != "watch":  # the changes in between are gone, so read everything
                    copy = {item.key for item in kv.scan("prices/")}
                elif kv.get(last) is not None:
                    break
        return len(copy)


def work(path: str, bug: str) -> int:
    """Do all kinds of work side by side; return how many prices this process knows."""
    signal.signal(signal.SIGINT, signal.SIG_DFL)  # KeyboardInterrupt would not stop the threads
    with zraft.Client(timeout=60) as client, ThreadPoolExecutor() as threads:
        worker = Worker(client, path, bug)
        prices = threads.submit(worker.copy_prices)
        tasks = worker.charge_orders, worker.sell_tickets, worker.write_invoices
        for task in [*map(threads.submit, tasks)]:
            task.result()
        return prices.result()


def main(bug: str) -> list[str]:
    """Run the shop; return what is wrong with its books."""
    with tempfile.TemporaryDirectory() as directory:
        path = f"{directory}/books.db"
        for statement in TABLES:
            execute(path, statement)
        with zraft.Client(timeout=60) as client:
            for number in range(ORDERS):
                client.queue("orders").put(number)
        with ProcessPoolExecutor(WORKERS, multiprocessing.get_context("fork")) as processes:
            workers = [processes.submit(work, path, bug) for _ in range(WORKERS)]
            with zraft.Client(timeout=60) as client:
                for number in range(1, PRICES + 1):
                    time.sleep(WORK_S)
                    client.kv.put(f"prices/{number}", "9.90")
            known = min(worker.result() for worker in workers)
        wrong = [f"a process knows {known} of {PRICES} prices"] if known < PRICES else []
        for book in ("charge", "ticket", "invoice"):
            twice = execute(path, f"SELECT number FROM {book} GROUP BY number HAVING count(*) > 1")
            wrong += [f"{book} {number} exists twice" for number in twice]
        return wrong


if __name__ == "__main__":
    if len(sys.argv) != 2 or sys.argv[1] not in {*BUGS, "sound"}:
        sys.exit(__doc__)
    problems = main(sys.argv[1])
    print("; ".join(problems) or "the books are right")
    sys.exit(bool(problems))
