"""The faults that end leases early strike a queue's workers, but never its delays or ids."""

from tests.support.store_clients import bench, done, inside  # noqa: F401
from zraft.faults.calls.call import LeasedKey
from zraft.faults.calls.store import is_timer, queue_prefix

# ruff: noqa: F811


def test_only_the_claim_of_a_worker_has_a_holder(bench):
    client = bench.client()
    queue = client.queue("a/b")
    done(queue.put("later", delay=60, id="once"))
    done(queue.put("soon", delay=1))
    with inside(queue.consume()) as job:
        leased = [item for item in done(client.kv.scan()) if item.lease]
    assert len(leased) == 3
    assert [item.key for item in leased if not is_timer(item.key, item.value)] == [job.key]
    assert is_timer(b"zraft/queue/a/periodic/report", b"")
    assert is_timer(b"zraft/queue/a/claim/g01a2b3c4d5e6-7fffffff", b"delayed"), "a stored hold"


def test_a_claim_stands_in_no_wait_queue_even_if_its_key_has_the_digits_of_its_lease():
    assert queue_prefix(LeasedKey(b"zraft/queue/a/claim/g01a2b3c4d5e6-7fffffff", 0xA2)) is None
    assert queue_prefix(LeasedKey(b"zraft/queue/a/waiting/00a2", 0xA2)) == b"zraft/queue/a/waiting/"
