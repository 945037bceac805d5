"""The age of a queue's oldest due job."""

import asyncio
from types import SimpleNamespace

from tests.support.store_clients import Asynchronous, bench, done, inside  # noqa: F401
from zraft.config import Config
from zraft.errors import Unavailable
from zraft.web import queues
from zraft.web.backlog import MAX_ERROR, RevisionAges, read_backlogs


def test_a_day_of_revisions_takes_little_memory_and_stays_accurate():
    ages, day_ms = RevisionAges(), 86_400_000
    times_ms = range(0, day_ms, 120_000)
    for now_ms in times_ms:
        ages.note(now_ms, now_ms)
    assert len(ages.sightings) < 200
    for put_ms in times_ms:
        assert 1 - MAX_ERROR <= ages.age_ms(put_ms, day_ms) / (day_ms - put_ms) <= 1


def test_the_oldest_job_is_found_behind_more_urgent_running_and_future_ones(bench):  # noqa: F811
    queue, ages = bench.client().queue("mail"), RevisionAges()

    def age_after(seconds):
        bench.pass_time(seconds * 1000)
        return round(done(read_backlogs(Asynchronous(bench), ages))["mail"].oldest_ms / 1000)

    done(queue.put("future", delay=100))
    assert age_after(1) == 0
    done(queue.put("old", priority=-1))
    assert [age_after(0), age_after(5)] == [0, 5]
    urgent = done(queue.put("urgent", priority=5))
    assert age_after(2) == 7
    done(queue.cancel(urgent))
    with inside(queue.consume(timeout=0)):
        assert age_after(1) == 0
    assert age_after(100) == 9


class ClientThatOnlyCounts:
    def __init__(self, *_arguments, **_options):
        self.kv = self

    async def __aenter__(self):
        return self

    async def __aexit__(self, *_error):
        pass

    async def queues(self):
        return []

    async def entry(self, _key):
        raise Unavailable("no answer in time")


def test_a_failed_read_of_the_backlog_leaves_the_counts_and_claims_no_age(tmp_path, monkeypatch):
    monkeypatch.setattr(queues, "AsyncClient", ClientThatOnlyCounts)
    monkeypatch.setattr(queues, "read_cluster_file", lambda _: SimpleNamespace(name="c"))
    monkeypatch.setattr(queues, "recorded_config", lambda _: Config())
    collector = asyncio.run(queues.QueueCounter(tmp_path, tmp_path, {}).collector())
    assert [one.name for one in collector.collect()] == ["zraft_jobs", "zraft_queue_jobs"]
