"""A class loops over many records, and its node goes on taking turns."""

import pytest

import zraft
from tests.cluster.supervised import home
from tests.support.long_loops import LOOPS, Store
from tests.support.turn_times import TurnTimes

pytestmark = [pytest.mark.cluster, pytest.mark.thorough]

RECORDS = 100_000


@pytest.mark.parametrize(
    "form", [{"objects": [Store]}, {"machine": Store}], ids=["beside", "alone"]
)
def test_no_loop_keeps_a_node_from_its_heartbeats(form, tmp_path, monkeypatch):
    times, model = TurnTimes(tmp_path), Store()
    monkeypatch.syspath_prepend(tmp_path)  # `start` gives the nodes this path
    with (
        home() as place,
        zraft.start(**form, nodes=1, environ=place.environ) as cluster,
        cluster.client(timeout=120) as client,
    ):
        store = client.proxy(Store)
        times.reset()
        for one in store, model:
            one.fill(0, RECORDS)
        for loop in LOOPS if "objects" in form else ["values"]:
            assert store.read(loop) == store.run(loop) == model.read(loop), loop
        for one in store, model:
            one.change_all()
        assert store.read("values", consistency="stale") == model.read("values")
        times.check()
        assert not cluster.events("apply.failed")
