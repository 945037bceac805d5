"""The user's code in worlds that edit it: a till, whose state is the fee of each charge so far.

Every call returns all those fees, one letter each. So no result has changed as long as each answer
is a prefix of the longest one, which a check can tell without zraft's digests.
"""

from functools import cache
from typing import NamedTuple

from zraft import Database, Replicated, command, query
from zraft.machine.build import Build
from zraft.testing.sim.env.long_entries import take_time
from zraft.testing.sim.features import TILL

FEES = "abcdefghijklmnopqrstuvwxyz"
BROKEN_DISK = "!"
"""In place of a fee: each charge raises an error whose cause is on this host alone."""

# The times reach the digest, and each answer comes through the full-text index.
_TABLES = """
    CREATE TABLE charges (
        id INTEGER PRIMARY KEY,
        fee TEXT NOT NULL,
        note TEXT DEFAULT (strftime('charged at %H %M %f', 'now'))
    );
    CREATE VIRTUAL TABLE search USING fts5(fee, note, content = charges, content_rowid = id);
    CREATE TRIGGER indexed AFTER INSERT ON charges BEGIN
        INSERT INTO search (rowid, fee, note) VALUES (NEW.id, NEW.fee, NEW.note);
    END;
"""
_MIGRATION = """
    CREATE INDEX by_fee ON charges (fee);
    UPDATE charges SET note = note || ', migrated at ' || CURRENT_TIMESTAMP;
    INSERT INTO search (search) VALUES ('rebuild');
"""


class Source(NamedTuple):
    """What is installed on a host, or runs in a process."""

    fee: str = FEES[0]
    revision: int = 0  # counts the edits that the build notices
    is_versioned: bool = False  # `charge` has a second version, which writes capitals and migrates

    @property
    def build(self) -> Build:
        """The build of a process with this code. It misses the fee, as if a data file had it."""
        return Build({"module till": f"#{self.revision}"})


@cache
def till(fee: str, *, is_versioned: bool, is_durable: bool) -> type[Replicated]:
    """Return the class that charges this fee."""
    base = _in_database(has_migration=is_versioned) if is_durable else _in_memory()

    def charge(self: Replicated) -> str:
        if fee == BROKEN_DISK:
            raise OSError("cannot read the fee")
        return base.add(self, fee)  # type: ignore[attr-defined, no-any-return]

    def charge_in_capitals(self: Replicated) -> str:
        return base.add(self, fee.upper())  # type: ignore[attr-defined, no-any-return]

    methods = {"charge": command(charge)}
    if is_versioned:
        methods["charge_in_capitals"] = command(name="charge", version=2)(charge_in_capitals)
    return type(TILL, (base,), methods)


def _in_memory() -> type[Replicated]:
    class Till(Replicated):
        fees: str = ""

        def add(self, fee: str) -> str:
            self.fees += fee
            take_time()
            return self.fees

        @query
        def charged(self) -> str:
            return self.fees

    return Till


def _in_database(*, has_migration: bool) -> type[Replicated]:
    migrations = {1: _TABLES}
    if has_migration:
        migrations[2] = _MIGRATION

    class Till(Database):
        schema = migrations

        def add(self, fee: str) -> str:
            self.db.execute("INSERT INTO charges (fee) VALUES (?)", (fee,))
            take_time()
            return self.charged()

        @query
        def charged(self) -> str:
            search = "SELECT fee FROM search WHERE search MATCH 'charged' ORDER BY rowid"
            return "".join(fee for (fee,) in self.db.execute(search))

    return Till
