"""A class with its rows in SQLite. The nodes import this module."""

from typing import ClassVar

import zraft


class OnDisk(zraft.Database):
    schema: ClassVar = {1: "CREATE TABLE items (id INTEGER PRIMARY KEY, value BLOB)"}

    @zraft.command
    def put(self, key: int, value: bytes) -> None:
        self.db.execute("REPLACE INTO items VALUES (?, ?)", (key, value))

    @zraft.command
    def put_all(self, first: int, values: list[bytes]) -> None:
        self.db.executemany("INSERT INTO items VALUES (?, ?)", enumerate(values, first))

    @zraft.query
    def last(self) -> int | None:
        return self.db.execute("SELECT max(id) FROM items").fetchone()[0]
