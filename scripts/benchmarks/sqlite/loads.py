"""What each database has to do. Run as a program, this is one of the processes that do it."""

import json
import os
import random
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from importlib import import_module

from scripts.benchmarks.sqlite.timing import median_ms
from zraft import Client, clock

ROWS = 1000


class Session:
    """A connection, in autocommit mode, and its loads."""

    def __init__(self, system, address, seed=0):
        self._where, self._draws = (system, address), random.Random(seed)
        self._mark, self._begin = "?", "BEGIN IMMEDIATE"
        if system == "PostgreSQL":
            self._mark, self._begin = "%s", "BEGIN"
            self._db = import_module("psycopg").connect(address, autocommit=True)
        elif system == "dqlite":
            connect = import_module("dqlitedbapi").connect
            self._db = connect(address, database="bench", timeout=30, busy_timeout=30)
        elif system == "file":
            self._db = import_module("sqlite3").connect(address, timeout=30, isolation_level=None)
        else:
            connect = import_module("zraft.sqlite").connect
            self._db = connect("bench", timeout=30, isolation_level=None, cluster=address)

    def close(self):
        self._db.close()

    def run(self, sql, *values):
        cursor = self._db.cursor()
        cursor.execute(sql.replace("?", self._mark), values)
        return cursor.fetchall() if cursor.description else None

    def create(self):
        key = "SERIAL" if self._where[0] == "PostgreSQL" else "INTEGER"
        self.run(f"CREATE TABLE tags (id {key} PRIMARY KEY, name TEXT UNIQUE)")
        self.commit(ROWS)

    def warm_up(self):
        self.commit()
        self.run(f"SELECT max(name) FROM tags WHERE id <= {ROWS} AND name LIKE ?", "%")

    def read(self):
        assert self.run("SELECT * FROM tags WHERE id = ?", self._draws.randint(1, ROWS))

    def connect_and_read(self):
        session = Session(*self._where)
        session.read()
        session.close()

    def read_20(self):
        self.run("BEGIN")
        for _ in range(20):
            self.read()
        self.run("COMMIT")

    def commit(self, rows=1):
        self.run(self._begin)
        for _ in range(rows):
            self.run("INSERT INTO tags (name) VALUES (?)", os.urandom(16).hex())
        self.run("COMMIT")

    def commit_100(self):
        self.commit(100)

    def request(self):
        for _ in range(self._draws.randint(5, 20)):
            self.read()
        if self._draws.random() < 0.1:
            row = self._draws.randint(1, ROWS)
            self.run(self._begin)
            self.run("SELECT * FROM tags WHERE id = ?", row)
            self.run("UPDATE tags SET name = ? WHERE id = ?", os.urandom(16).hex(), row)
            self.run("COMMIT")


def answer(value):
    sys.stdout.write(f"{value}\n")
    sys.stdout.flush()


def repeat_in_threads(system, address, load, threads, seconds, seed):
    """Say that all threads are ready, wait for a line, and return how often they ran the load."""

    def wait_for_start():
        answer(0)
        sys.stdin.readline()

    ready = threading.Barrier(threads, action=wait_for_start, timeout=120)

    def repeat(number):
        session, count = Session(system, address, seed * threads + number), 0
        session.warm_up()
        ready.wait()
        ends_ms = clock.now_ms() + 1000 * seconds
        while clock.now_ms() < ends_ms:
            getattr(session, load)()
            count += 1
        session.close()
        return count

    with ThreadPoolExecutor(threads) as pool:
        return sum(pool.map(repeat, range(threads)))


def time_each_call(system, address, load, _threads, seconds, seed):
    with closing(Session(system, address, seed)) as session:
        session.warm_up()
        return median_ms(getattr(session, load), seconds)


def delay_requests(delay_ms):
    """Let each request of zraft's client take a round trip longer."""
    call = Client.call

    def call_later(*arguments, **options):
        clock.pause(delay_ms)
        return call(*arguments, **options)

    Client.call = call_later


if __name__ == "__main__":
    if round_trip_ms := int(sys.argv[1]):
        delay_requests(round_trip_ms)
    while line := sys.stdin.readline():
        task, *order = json.loads(line)
        answer(globals()[task](*order))
