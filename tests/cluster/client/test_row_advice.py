"""A method that returns a `sqlite3.Row` gets advice that works."""

import sqlite3
from typing import Any

import pytest

import zraft
from tests.cluster.recipe_fixtures import client, cluster, shared  # noqa: F401

# ruff: noqa: F811
pytestmark = [pytest.mark.cluster, pytest.mark.slow]


class Rows(zraft.Database):
    schema = {1: "CREATE TABLE numbers (n INTEGER)"}  # noqa: RUF012
    row_factory = sqlite3.Row

    def _row(self, converts):
        row = self.db.execute("SELECT 1 AS n").fetchone()
        return dict(row) if converts else row

    @zraft.query
    def typed(self, converts: bool) -> list[dict[str, int]]:
        return [self._row(converts)]

    @zraft.query
    def untyped(self, converts: bool) -> Any:
        return [self._row(converts)]

    @zraft.command
    def written(self, converts: bool) -> list[dict[str, int]]:
        return [self._row(converts)]


OBJECTS = [Rows]


@pytest.mark.ci_cases(2)
@pytest.mark.parametrize("name", ["typed", "untyped", "written"])
def test_the_error_advises_a_dict(client, name):
    method = getattr(client.proxy(Rows), name)
    with pytest.raises(zraft.InvalidCommand, match=r"dict\(row\)"):
        method(False)
    assert method(True) == [{"n": 1}]
