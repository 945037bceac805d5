"""SQLAlchemy Core in a replicated database. Run it: python -m examples.sqlalchemy_core

It needs SQLAlchemy 2. Use only Core in commands: the ORM flushes rows in an order that differs
between processes, so the nodes would give them different ids.

zraft undoes a command as a whole, or not at all. So once SQLAlchemy has rolled a write back, the
command fails: with its own exception, or with `zraft.InvalidCommand` if it catches that.
"""

import sqlite3
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from datetime import date
from typing import Any

import sqlalchemy as sa
from sqlalchemy.dialects import sqlite

import zraft


class Adapter:
    """`self.db` as the connection and the cursor that SQLAlchemy expects."""

    def __init__(self, connection: Adapter | None = None) -> None:
        self.db: Any = None
        self.has_written = False  # since the last commit
        self._connection = connection or self
        self._result: Any = None

    def cursor(self) -> Adapter:
        return Adapter(self)

    def execute(self, sql: str, parameters: Any = ()) -> None:
        self._result = self._connection.db.execute(sql, parameters)
        self._connection.has_written |= not sql.lstrip().upper().startswith("SELECT")

    def executemany(self, sql: str, parameters: Any) -> None:
        self._connection.has_written = True  # even if it fails, after some rows
        self._result = self._connection.db.executemany(sql, parameters)

    def __getattr__(self, name: str) -> Any:  # the rows, `description`, `lastrowid` and `rowcount`
        return getattr(self._result, name)

    def close(self) -> None:
        """Do nothing: `self.db` belongs to zraft."""

    def commit(self) -> None:
        self.has_written = False  # zraft commits when the command returns

    def rollback(self) -> None:
        if self.has_written:
            # zraft refuses this statement, and then lets the command raise, but not return. The
            # refusal must not replace the exception for which SQLAlchemy rolls back.
            with suppress(BaseException):
                self.db.execute("ROLLBACK")


# `create_engine` would configure each connection, which zraft refuses.
ENGINE = sa.Engine(sa.NullPool(Adapter), sqlite.dialect(dbapi=sqlite3), sa.make_url("sqlite://"))


@contextmanager
def connect(database: zraft.Database) -> Iterator[sa.Connection]:
    """Yield a connection for one call of a method."""
    with ENGINE.connect() as connection:
        adapter: Any = connection.connection.dbapi_connection
        adapter.db = database.db
        yield connection
        connection.commit()  # or SQLAlchemy would roll back


tasks = sa.Table(
    "tasks",
    sa.MetaData(),
    sa.Column("id", sa.Integer, primary_key=True),
    sa.Column("title", sa.Text),
    sa.Column("due", sa.Date),
    sa.Column("done", sa.Boolean, default=False),
)


class Tasks(zraft.Database):
    """A list of things to do."""

    # Written out, and not made from `tasks`: a script that has run must never change.
    schema = {  # noqa: RUF012  # the base declares it as a ClassVar
        1: "CREATE TABLE tasks (id INTEGER PRIMARY KEY, title TEXT, due DATE, done BOOLEAN)"
    }

    @zraft.command
    def add(self, title: str, due: date) -> int:
        """Add a task, and return its id."""
        with connect(self) as sql:
            return sql.execute(tasks.insert().values(title=title, due=due)).lastrowid

    @zraft.command
    def finish(self, ids: list[int]) -> int:
        """Mark tasks as done, and return how many there were."""
        with connect(self) as sql:
            return sql.execute(tasks.update().where(tasks.c.id.in_(ids)).values(done=True)).rowcount

    @zraft.query
    def unfinished(self) -> list[tuple[str, date]]:
        """Return what is left to do, the most urgent first."""
        select = sa.select(tasks.c.title, tasks.c.due).where(~tasks.c.done).order_by(tasks.c.due)
        with connect(self) as sql:
            return [(row.title, row.due) for row in sql.execute(select)]


if __name__ == "__main__":
    with zraft.start(objects=[Tasks], nodes=3) as cluster:
        todo = cluster.proxy(Tasks)
        first = todo.add("buy apples", date(2027, 1, 4))
        todo.add("bake a pie", date(2027, 1, 5))
        print("finished:", todo.finish([first]))
        print("unfinished:", todo.unfinished())
