"""Classes whose state is SQLite. Nodes import this module, so it imports little."""

import sqlite3
from typing import Any, ClassVar

import zraft


class Sql(zraft.Database):
    """Runs whatever statements a test sends."""

    schema: ClassVar = {1: "CREATE TABLE t (id INTEGER PRIMARY KEY, name TEXT UNIQUE, data)"}

    @zraft.command
    def add(self, name: str, size: int = 0) -> int:
        insert = "INSERT INTO t (name, data) VALUES (?, randomblob(?))"
        return self.db.execute(insert, (name, size)).lastrowid

    @zraft.command
    def run(self, sql: str) -> list[tuple[Any, ...]]:
        return self.db.execute(sql).fetchall()

    @zraft.command
    def run_all(self, statements: list[str], catch: bool = False) -> list[str]:
        caught = []
        for sql in statements:
            try:
                self.db.execute(sql)
            except BaseException if catch else () as error:  # noqa: B030
                caught.append(str(error))
        return caught

    @zraft.command
    def add_or_find(self, name: str) -> int:
        try:
            return self.add(name)
        except sqlite3.IntegrityError:
            return self.db.execute("SELECT id FROM t WHERE name = ?", (name,)).fetchone()[0]

    @zraft.query
    def ask(self, sql: str) -> list[tuple[Any, ...]]:
        return self.db.execute(sql).fetchall()

    @zraft.query
    def count(self) -> int:
        return self.db.execute("SELECT count(*) FROM t").fetchone()[0]


def with_schema(*scripts):
    """Return `Sql` with these scripts as its versions."""
    return type("Sql", (Sql,), {"schema": dict(enumerate(scripts, 1))})
