"""The pytest plugin with which `scripts/long frameworks` runs SQLAlchemy's suite for dialects."""

from contextlib import closing

import pytest
from proof import must_use_the_cluster
from sqlalchemy import Pool, event
from sqlalchemy.dialects.sqlite.base import SQLiteDialect

from zraft.sqlite import frameworks
from zraft.sqlite.dialects import Dialect

Dialect.load_provisioning = SQLiteDialect.load_provisioning  # the suite's setup for SQLite
frameworks.looks_like_file = lambda _name: False  # it makes a new database whose name ends in .db


@event.listens_for(Pool, "checkout")
def allow_writes_to_both(connection, record, _proxy):
    """Let a transaction also write to the local file that the suite attaches.

    An atomic commit to both is refused, and the fixtures of 38 tests would fail. SQLite attempts
    none for a file that it does not sync.
    """
    if record.info.get("is_prepared"):
        return
    record.info["is_prepared"] = True
    with closing(connection.cursor()) as cursor:
        cursor.execute("PRAGMA database_list")
        if any(name == "test_schema" for _, name, _ in cursor.fetchall()):
            cursor.execute("PRAGMA test_schema.synchronous = OFF")


def pytest_collection_finish(session):
    """Show the suite how to recognize a streaming cursor: it knows only its own drivers' names."""
    for item in session.items:
        if hasattr(item.cls, "_is_server_side"):
            item.cls._is_server_side = lambda _self, cursor: cursor.server_side


@pytest.hookimpl(wrapper=True)
def pytest_runtestloop():
    try:
        with must_use_the_cluster():
            return (yield)
    except SystemExit as error:
        pytest.exit(str(error), returncode=1)
