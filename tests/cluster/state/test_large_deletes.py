"""Level 5 with real processes: a delete of 200,000 keys, and values of 1.5 MiB."""

import pytest

import zraft
from tests.cluster.harness import STEADY, live_cluster
from tests.support.turn_times import TurnTimes
from zraft.machine.kv import refusals
from zraft.machine.kv.commands import DeleteAll, Set, Txn

pytestmark = pytest.mark.slow

KEYS = 200_000
BATCH = 500


def fill(client, value, lease):
    for start in range(0, KEYS, BATCH):
        puts = [Set(b"k/%06d" % n, value, lease) for n in range(start, start + BATCH)]
        client.kv.transact(Txn([], [Txn([], puts[part::4]) for part in range(4)]))


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("value", "by_lease"), [(b"v", True), (bytes(1000), False)], ids=["lease", "1kB"]
)
def test_a_large_delete_is_one_revision_and_causes_no_election(value, by_lease, tmp_path):
    turns = TurnTimes(tmp_path)
    with (
        live_cluster(3, settings=STEADY, environ=turns.environ) as live,
        zraft.Client(live.cluster.name, environ=live.environ, timeout=60) as client,
    ):
        lease = client.kv.grant(3600).lease
        fill(client, value, lease)
        before = client.kv.put("other", "")
        turns.reset()
        if by_lease:
            result = client.kv.revoke(lease)
        else:  # four times the history's bound
            with pytest.raises(zraft.InvalidCommand) as refused:
                client.kv.transact(Txn([], [DeleteAll(b"k/", b"k0", previous=True)]))
            assert refusals.PREVIOUS_TOO_LARGE in refused.value.why
            with client.kv.txn() as t:
                t.then.delete_prefix("k/")
            result = t.result
        assert (result.revision, result.more) == (before.revision + 1, False)
        for node in ("n1", "n2", "n3"):
            assert client.kv.count("k/", at=node) == 0
        watch = client.kv.changes("k/", from_revision=result.revision)
        events = next(page.events for page in watch if page.events)
        assert len(events) == KEYS
        assert {(event.type, event.revision) for event in events} == {("delete", result.revision)}
        client.kv.compact(result.revision)
        assert client.kv.put("other", "").term == before.term
        turns.check()


@pytest.mark.thorough
def test_a_value_of_one_and_a_half_mebibytes_goes_through_every_node():
    with zraft.start(nodes=3, settings=STEADY) as cluster, cluster.client(timeout=60) as client:
        for number, node in enumerate(("n1", "n2", "n3")):
            value = bytes([number]) * (1536 << 10)
            client.kv.put("large", value, at=node)
            assert client.kv.get("large") == value
