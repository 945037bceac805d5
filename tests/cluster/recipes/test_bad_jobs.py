"""A queue keeps moving, whatever its jobs are, and also when the store is full."""

from contextlib import suppress
from dataclasses import dataclass
from types import SimpleNamespace

import pytest

import zraft
from tests.cluster.recipe_fixtures import PATIENCE_S, client, cluster, shared  # noqa: F401
from zraft.client.sync.queueing.search import JobSearch
from zraft.errors import DecodeError

# ruff: noqa: F811
pytestmark = [pytest.mark.cluster, pytest.mark.slow]


@dataclass(frozen=True)
class Article:
    name: str


def work(queue, count):
    """Take jobs, and fail at those that begin with "bad"; return their values."""
    values = []
    for _ in range(count):
        with suppress(ZeroDivisionError), queue.consume(timeout=0) as job:
            values.append(job.value)
            if job.value.startswith("bad"):
                raise ZeroDivisionError
    return values


@pytest.mark.parametrize("timeout", [0, 100])
def test_a_worker_that_loses_every_claim_times_out(client, monkeypatch, timeout):
    queue = client.queue(f"contested-{timeout}")
    queue.put("job")
    search, lost = JobSearch.run, []

    def overtaken(self):
        assert len(lost) < 2, "the time is up"
        found = search(self)
        with monkeypatch.context() as rival:
            rival.setattr(JobSearch, "run", search)
            lost.extend(work(queue, 1))
        queue.put("job")
        return found

    def now_ms():
        """Each lost claim takes most of the time that the wait has."""
        return round(900 * (timeout or client.timeout) * len(lost))

    monkeypatch.setattr(JobSearch, "run", overtaken)
    monkeypatch.setattr("zraft.client.sync.prefixes.clock", SimpleNamespace(now_ms=now_ms))
    with pytest.raises(zraft.TimedOut, match="other workers"), queue.consume(timeout=timeout):
        pass
    assert len(lost) == 2


def test_job_that_no_worker_could_decode_is_refused(client):
    queue = client.queue("refused")
    with pytest.raises(TypeError, match="could not decode"):
        queue.put({Article("pear"): 1})
    assert queue.size() == 0


@pytest.mark.parametrize("data", [b"", b"\xc1", b"\x81\x80\x01", b"\xa1\xff", b"\x91" * 100_000])
def test_stored_job_that_cannot_be_decoded_is_delivered_and_can_be_dropped(client, data):
    queue = client.queue("stored")
    client.kv.put(b"zraft/queue/stored/job/0-\xff", data)
    with queue.consume(timeout=0) as job:
        assert (job.data, job.attempt) == (data, 1)
        with pytest.raises(DecodeError, match="job 0-"):
            _ = job.value
    assert queue.size() == 0


def test_failing_job_goes_behind_the_others_and_is_still_tried(client):
    queue = client.queue("failing")
    queue.put("bad", priority=9)
    queue.put("a")
    queue.put("b")
    assert work(queue, 4) == ["bad", "bad", "bad", "a"]
    queue.put("c")
    assert work(queue, 4) == ["b", "bad", "c", "bad"]


def test_many_failing_jobs_block_nothing_and_take_turns(client):
    queue = client.queue("many")
    bad = [f"bad {number}" for number in range(10)]
    for value in (*bad, "good"):
        queue.put(value)
    assert work(queue, 41)[30:] == ["good", *bad]


@pytest.mark.thorough
def test_workers_empty_a_full_store(tmp_path, monkeypatch):
    monkeypatch.setenv("ZRAFT_HOME", str(tmp_path))
    settings = {"store": {"max_bytes": 1 << 20}}
    with zraft.start(nodes=1, settings=settings) as full, full.client(timeout=PATIENCE_S) as client:
        queue = client.queue("full")
        with suppress(zraft.Full):
            for _ in range(100):
                queue.put(bytes(100_000))
        with pytest.raises(zraft.Full):
            queue.put("no room")
        with client.lock("cleanup"):
            while queue.size():
                with queue.consume(timeout=0) as job:
                    job.on_ack.put(f"done/{job.id}", "yes")
        queue.put(bytes(100_000))
