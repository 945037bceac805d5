"""How often a statement offers its node an inner turn."""

from types import SimpleNamespace

from tests.support.databases import Sql
from zraft.machine.base import Ctx
from zraft.machine.database.machine import tables_in_memory
from zraft.machine.inner_iterations import inner_iterations


def test_an_update_offers_a_turn_every_few_rows_because_each_may_be_large(monkeypatch):
    offers = []
    tables = tables_in_memory(Sql)
    tables.begin_command(Ctx(1, 1, 1))
    tables.connection.executemany("INSERT INTO t (id) VALUES (?)", zip(range(400)))
    host = SimpleNamespace(clock_ns=lambda: offers.append(None) or 0, due_ns=1)
    monkeypatch.setattr(inner_iterations, "host", host)
    tables.connection.execute("UPDATE t SET data = 1")
    tables.close()
    assert len(offers) >= 400 // 20
