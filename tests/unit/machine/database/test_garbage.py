"""Each node collects garbage at other moments. No result may depend on that."""

import gc

import pytest

import zraft
from tests.support.databases import Sql
from tests.support.durable_logs import OnDisk
from zraft import CommandError

NEVER = 10**9


class Abandons(Sql):
    @zraft.command
    def abandon(self, select: str) -> None:
        cycle = [self.db.execute(select)]
        cycle.append(cycle)
        del cycle
        _padding = [[] for _ in range(10_000)]
        self.db.execute("INSERT INTO t (data) VALUES (random())")


@pytest.fixture(autouse=True)
def restore_thresholds():
    before = gc.get_threshold()
    yield
    gc.set_threshold(*before)


@pytest.mark.parametrize("value", ["random()", "date(column1)"])
def test_a_cursor_in_a_cycle_has_the_same_effect_on_every_node(tmp_path, value):
    def outcome(member, threshold):
        node = OnDisk(Abandons, tmp_path, member=member)
        gc.collect(0)
        gc.set_threshold(threshold)
        try:
            node.proxy.abandon(f"SELECT {value} FROM (VALUES (1), (2), ('now'))")
        except CommandError as error:
            return str(error)
        return node.proxy.ask("SELECT data FROM t")

    assert outcome(1, NEVER) == outcome(2, 5_000)
    assert gc.isenabled()


def test_a_cursor_may_be_freed_just_before_it_is_read_ahead():
    class Collecting(dict):
        def __bool__(self):
            has_any = len(self) > 0
            del holders[-1:]
            return has_any

    for count in (1, 2, 3):
        holders, local = [], Sql()
        local.db._lazy = Collecting()
        holders += count * [local.db.execute("SELECT 1")]
        local.db.execute("INSERT INTO t DEFAULT VALUES")
        assert local.count() == 1
