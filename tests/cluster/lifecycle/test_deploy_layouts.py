"""No deploy changes a field between a collection and an alias of it."""

import pytest

from tests.cluster.supervised import home
from tests.support.accounts import Project

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

SOURCE = """
import zraft

type Stock = dict[str, int]

class Book(zraft.Database):
    schema = {{1: "CREATE TABLE t (a)"}}

    @zraft.command
    def add(self) -> None: ...

class Shop(zraft.Replicated):
    {field}

    @zraft.command
    def add(self, key: str) -> int:
        self.stock[key] = 1
        return len(self.stock)
"""


@pytest.mark.thorough
def test_it_is_refused_even_for_a_field_that_the_log_does_not_record():
    with home() as place:
        project = Project(place)
        project.write(SOURCE.format(field=""))
        project.run("cluster up -n 1 --object bank:Shop --object bank:Book")
        project.run("call Book.add")
        project.run("cluster down")
        project.write(SOURCE.format(field="stock: dict[str, int] = {}"))
        project.run("cluster up")
        project.run("call Shop.add key=a")

        project.write(SOURCE.format(field="stock: Stock = {}"))
        refused = project.run("cluster deploy", exits=78)
        assert "nothing was changed" in refused
        assert "field stock: it was a plain dict" in refused
        assert project.json("call Shop.add key=b")["result"] == 2
