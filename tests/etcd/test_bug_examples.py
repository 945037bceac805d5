"""The programs in `examples/bugs`: one fault on purpose shows each bug, and not its repair."""

import importlib
import sys
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace

import pytest

from tests.cluster.harness import STEADY
from tests.etcd.gateways import etcd_cluster

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

MODULES = ("etcd_json", "retry", "lock", "watch")


@pytest.fixture(scope="module")
def bugs():
    """Give the modules. They import each other by their plain names, as scripts do."""
    with pytest.MonkeyPatch.context() as patch:
        patch.syspath_prepend(Path(__file__).parents[2] / "examples" / "bugs")
        yield SimpleNamespace(**{name: importlib.import_module(name) for name in MODULES})
    for name in MODULES:
        del sys.modules[name]


@pytest.fixture(scope="module")
def node():
    with etcd_cluster(settings=STEADY) as (live, urls):
        live.cluster.close()
        yield live.cluster, urls["n1"]


@pytest.fixture
def etcd(bugs, node):
    return bugs.etcd_json.Etcd(node[1], timeout_s=60)


@pytest.fixture
def faults(node):
    cluster, _ = node
    yield cluster.faults
    cluster.faults.heal()
    cluster.close()


@pytest.mark.parametrize(("deposit", "paid"), [("deposit_blindly", 2), ("deposit_once", 1)])
def test_a_deposit_whose_reply_is_lost(bugs, etcd, faults, deposit, paid):
    before = int(etcd.get("balance")[0] or 0)
    faults.lose_reply(key="balance")
    getattr(bugs.retry, deposit)(etcd)
    assert int(etcd.get("balance")[0]) == before + paid


@pytest.mark.parametrize(("name", "taken"), [("increment_unfenced", 2), ("increment_fenced", 1)])
def test_a_holder_that_is_overtaken(bugs, etcd, faults, monkeypatch, name, taken):
    monkeypatch.setattr(bugs.lock, "TTL_S", 600)
    increment, results = getattr(bugs.lock, name), []
    with closing(bugs.lock.open_counter(":memory:")) as database:

        def be_overtaken():
            faults.expire("lock")
            results.append(increment(etcd, database, work=lambda: None))

        results.append(increment(etcd, database, work=be_overtaken))
        assert [*database.execute("SELECT count FROM counter")] == [(1,)]
    assert sum(results) == taken


@pytest.mark.parametrize(("name", "misses"), [("SkippingMirror", 1), ("RelistingMirror", 0)])
def test_a_watch_that_falls_behind_a_compaction(bugs, etcd, faults, name, misses):
    with closing(getattr(bugs.watch, name)(etcd)) as mirror:
        faults.compact_watch(prefix="services/")
        bugs.watch.register(etcd, f"{name}-1")
        mirror.catch_up(bugs.watch.register(etcd, f"{name}-2"))
    services, _ = bugs.watch.list_services(etcd)
    assert len(services.keys() - mirror.services.keys()) == misses
