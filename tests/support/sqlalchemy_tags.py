"""A database whose commands make SQLAlchemy roll back, in each of the usual ways."""

from contextlib import suppress

import sqlalchemy as sa

import zraft
from examples.sqlalchemy_core import connect

tags = sa.table("tags", sa.column("name"))


def insert(sql, names):
    for name in names:
        sql.execute(tags.insert().values(name=name))


class Tags(zraft.Database):
    schema = {1: "CREATE TABLE tags (name TEXT PRIMARY KEY)"}  # noqa: RUF012

    @zraft.command
    def add(self, names: list[str]) -> None:
        with connect(self) as sql:
            insert(sql, names)

    @zraft.command
    def catch_inside(self, names: list[str]) -> None:
        with connect(self) as sql, suppress(sa.exc.IntegrityError), sql.begin():
            insert(sql, names)

    @zraft.command
    def catch_outside(self, names: list[str]) -> None:
        with suppress(Exception), connect(self) as sql:
            insert(sql, names)

    @zraft.command
    def catch_many(self, names: list[str]) -> None:
        with suppress(Exception), connect(self) as sql:
            sql.execute(tags.insert(), [{"name": name} for name in names])

    @zraft.command
    def roll_back(self) -> None:
        with connect(self) as sql:
            insert(sql, ["new"])
            sql.rollback()

    @zraft.command
    def raise_after_a_write(self) -> None:
        with connect(self) as sql:
            insert(sql, ["new"])
            raise KeyError("of the class")

    @zraft.query
    def find(self, name: str) -> str | None:
        with suppress(sa.exc.NoResultFound), connect(self) as sql:
            return sql.execute(tags.select().where(tags.c.name == name)).one().name
        return None

    @zraft.query
    def count(self) -> int:
        return self.db.execute("SELECT count(*) FROM tags").fetchone()[0]
