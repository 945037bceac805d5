"""The application of `bench tasks`. Each line of its input is a call, and gets one line back."""

import json
import random
import sys
import uuid
from dataclasses import dataclass
from functools import cache
from importlib import import_module

import zraft

rng = random.Random(1)
prepared = []  # rows, whose making is not measured


@dataclass
class Parcel:
    city: str
    grams: int
    scans: list[int]


class Depot(zraft.Replicated):
    parcels: dict[str, Parcel]

    @zraft.command
    def receive(self, first: int, count: int) -> None:
        for number in range(first, first + count):
            self.parcels[f"P{number}"] = Parcel(f"city {number % 97}", number * 7919 % 30_000, [1])

    @zraft.query
    def heaviest(self) -> list[int]:
        return sorted(parcel.grams for parcel in self.parcels.values())[-3:]

    @zraft.command
    def scan_all(self) -> None:
        for parcel in self.parcels.values():
            parcel.scans[0] += 1

    @zraft.query
    def weight(self, name: str) -> int:
        return self.parcels[name].grams


@cache
def client():
    return zraft.Client(timeout=300)


@cache
def database():
    return import_module("zraft.sqlite").connect("events", isolation_level=None)


def prepare_events(size_bytes):
    """Make rows of JSON, of very different lengths. One in a hundred overflows its page."""
    paths = [f"/{rng.randbytes(3).hex()}/{rng.randrange(10**6)}" for _ in range(3000)]
    while size_bytes > 0:
        steps = 120 if rng.random() < 0.01 else rng.randint(1, 8)
        trail = [{"path": rng.choice(paths), "ms": rng.randrange(9000)} for _ in range(steps)]
        name = str(uuid.UUID(int=rng.getrandbits(128)))
        prepared.append((name, rng.randrange(1000), rng.random(), json.dumps(trail)))
        size_bytes -= len(prepared[-1][3]) + 75
    return len(prepared)


def transaction(*statements):
    db = database()
    db.execute("BEGIN IMMEDIATE")
    for statement in statements:
        db.executemany(statement, prepared) if "?" in statement else db.execute(statement)
    db.execute("COMMIT")


def query(statement):
    return database().execute(statement).fetchall()


def for_rows(statement, count, rows):
    """Run a statement for some of the first rows, each time in a transaction of its own."""
    db = database()
    return sum(len(db.execute(statement, [n * 389 % rows + 1]).fetchall()) for n in range(count))


def call(method, *arguments):
    return getattr(client().proxy(Depot), method)(*arguments)


def weigh(count):
    depot = client().proxy(Depot)
    return sum(depot.weight(f"P{number % 1000}") for number in range(count))


def put(count):
    for number in range(count):
        client().kv.put(f"single/{number}", "x" * 100)


def put_with_new_clients(count):
    for number in range(count):
        with zraft.Client() as one:
            one.kv.put(f"single/{number}", "y" * 100)


def use_cache(count):
    """Store pages of 2 kB in Django's cache, and read each back. 15,000 fill its budget."""
    import_module("django.conf").settings.configure(SECRET_KEY="of a benchmark")
    pages = import_module("zraft.django").Cache("pages", {})
    for number in range(count):
        pages.set(f"page-{number}", page := rng.randbytes(1000).hex())
        assert pages.get(f"page-{number}") == page


def schedule(count):
    """Start periodic jobs, and work off the first job of each."""
    queue = client().queue("periodic")
    for number in range(count):
        queue.every(86_400, number)
    for _ in range(count):
        with queue.consume(timeout=60):
            pass


if __name__ == "__main__":
    for line in sys.stdin:
        name, *arguments = json.loads(line)
        print(json.dumps(globals()[name](*arguments)), flush=True)
