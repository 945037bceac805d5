"""Jobs go through kills, a wrong clock, an outage, a deploy and a restore: none is lost or early.

QUEUE_JOBS=10000 gives the long run. Run as a program, this module is a worker.
"""

import asyncio
import json
import os
import re
import subprocess
import sys
from collections import Counter, defaultdict
from contextlib import ExitStack, suppress
from datetime import UTC, datetime
from itertools import pairwise
from pathlib import Path

import pytest

import zraft
from examples.inventory import Inventory
from tests.cluster.harness import wait_until
from tests.cluster.in_process import run_in_process
from zraft import clock
from zraft.testing.rng import RandomStream

pytestmark = [pytest.mark.cluster, pytest.mark.thorough]

ROOT = Path(__file__).parents[3]
COUNT = int(os.environ.get("QUEUE_JOBS", "200"))
BATCHES = 8  # spread over the run, so each fault meets delayed jobs however slow the machine is
AT_ONCE = 25
SPAN_S = 10 + COUNT // 200  # over which the jobs of a batch are due
WORKERS = 2 if COUNT < 1000 else 4
BACKOFF_S = 0.5
MAX_ATTEMPTS = 6
PATIENCE_MS = 120_000 + 100 * COUNT


def now():
    return clock.wall_time_ns() / 1e9


def work(notes):
    client = zraft.Client(once=True, timeout=10)
    queue = client.queue("jobs")
    queue.every("*/3 * * * * *", {"fails": 0}, tz="Europe/Berlin")
    options = {"visibility": 5, "backoff": [BACKOFF_S], "max_attempts": MAX_ATTEMPTS}
    while True:
        with (
            suppress(ConnectionError, zraft.ZraftError),
            queue.consume(keep_waiting=True, **options) as job,
        ):
            line = [job.id, job.attempt, now(), job.due and job.due.timestamp()]
            with notes.open("ab", buffering=0) as file:  # one write, which a kill cannot tear
                file.write(json.dumps(line).encode() + b"\n")
            if job.attempt <= job.value["fails"]:
                raise ConnectionError
            client.proxy(Inventory, fence=job, timeout=2).add("done", 1)
            job.on_ack.put(f"acknowledged/{job.id}/{job.token}", "")


async def put_jobs(draws, earliest, doomed):
    """Put one batch. Note the earliest time of each job, and the ids of those that always fail."""

    async def put(queue):
        fails, wait_s = draws.pick([*45 * [0], 1, 1, 1, 2, 99]), draws.below(1000 * SPAN_S) / 1000
        due = now() + wait_s
        when = draws.pick([{}, *4 * [{"delay": wait_s}, {"at": datetime.fromtimestamp(due, UTC)}]])
        job_id = await queue.put({"fails": fails}, priority=draws.below(3), **when)
        earliest[job_id] = due if when else 0
        doomed.update([job_id] * (fails == 99))

    async with zraft.AsyncClient(timeout=60) as client:
        for _ in range(COUNT // BATCHES // AT_ONCE):
            await asyncio.gather(*(put(client.queue("jobs")) for _ in range(AT_ONCE)))


@pytest.mark.timeout(900 + COUNT // 5)
def test_no_job_is_lost_and_none_is_early(tmp_path, monkeypatch, record_property):
    monkeypatch.setenv("ZRAFT_HOME", str(tmp_path / "h"))
    monkeypatch.setenv("PYTHONPATH", str(ROOT))
    monkeypatch.setenv("ZRAFT_SUPERVISOR_START_TIMEOUT_S", "60")
    notes, workers, cancelled = tmp_path / "notes", [], set()
    draws, earliest, doomed = RandomStream(1, "jobs"), {}, set()
    notes.touch()

    def run(words):
        if words.startswith(("fault", "node", "cluster wait")):
            done = run_in_process(words.split(), dict(os.environ), cwd=ROOT)
        else:  # it imports the class
            command = [sys.executable, "-m", "zraft", *words.split()]
            done = subprocess.run(command, cwd=ROOT, capture_output=True, check=False)
        assert done.returncode == 0, done.stderr

    def put_a_batch():
        asyncio.run(put_jobs(draws, earliest, doomed))

    def replace_workers(count, *, by):
        for worker in [workers.pop() for _ in range(count)]:
            worker.kill()
            worker.wait()
        workers.extend(subprocess.Popen([sys.executable, "-m", __name__, notes]) for _ in range(by))

    def let_jobs_run():
        goal = notes.read_bytes().count(b"\n") + min(COUNT // 25, 40)
        wait_until(
            "jobs run",
            lambda: notes.read_bytes().count(b"\n") >= goal or None,
            timeout_ms=PATIENCE_MS,
        )

    def cancel_some():
        with zraft.Client(timeout=60) as client:
            queue = client.queue("jobs")
            for state in ("running", "delayed"):
                jobs = queue.jobs(state, limit=min(COUNT // 100, 25))
                cancelled.update(job.id for job in jobs if queue.cancel(job.id))

    def is_deferred():
        with zraft.Client(timeout=60) as client:
            claims = client.kv.scan("zraft/queue/jobs/claim/")
            return any(claim.value == b"deferred" for claim in claims) or None

    with ExitStack() as stack:
        run("cluster up -n 3 --http off --object examples.inventory:Inventory")
        stack.callback(run, "cluster down --purge --yes")
        stack.callback(lambda: replace_workers(len(workers), by=0))
        replace_workers(0, by=WORKERS)
        for steps in (
            [
                "node kill leader --wait",
                "node start down",
                "cluster wait --for converged --timeout 2m",
            ],
            ["fault clock leader --jump 1h"],
            ["fault heal --all", "fault clock n1 --jump -1h"],
            [
                "fault heal --all",
                "node kill all",
                "node start down",
                "cluster wait --for converged --timeout 2m",
            ],
        ):
            put_a_batch()
            let_jobs_run()
            cancel_some()
            replace_workers(1, by=1)
            for step in steps:
                run(step)
        put_a_batch()
        run("cluster deploy --hold")
        put_a_batch()
        wait_until("a job waits for the deploy", is_deferred, timeout_ms=PATIENCE_MS)
        run("cluster deploy")
        let_jobs_run()

        replace_workers(WORKERS, by=0)
        put_a_batch()
        run(f"backup save {tmp_path / 'jobs.zbak'}")
        run("cluster down --purge --yes")
        run(f"backup restore {tmp_path / 'jobs.zbak'} -n 3 --http off --with-settings --yes")
        replace_workers(0, by=WORKERS)
        put_a_batch()
        client = stack.enter_context(zraft.Client(timeout=60))
        queue = client.queue("jobs")

        def have_ended():
            clock.pause(500)
            if queue.size() >= 10:
                return None
            # One read, because a listing by states can miss a job that changes its state.
            keys = [item.key.decode() for item in client.kv.scan("zraft/queue/jobs/job/")]
            return all(re.split(r"[/.]", key)[-1] not in earliest for key in keys) or None

        wait_until("all jobs have ended", have_ended, timeout_ms=PATIENCE_MS)
        replace_workers(WORKERS, by=0)
        acknowledged = [item.key.decode().split("/")[1] for item in client.kv.scan("acknowledged/")]
        dead = {job.id for job in queue.jobs("dead", limit=None)}

    ends = Counter([*acknowledged, *dead, *cancelled])
    assert len(earliest) == COUNT
    assert {*ends.values()} == {1}
    assert earliest.keys() <= ends.keys(), "a job is lost"
    assert dead == doomed - cancelled
    assert cancelled
    assert ends.keys() - earliest.keys(), "the schedule has put no job"
    deliveries = defaultdict(list)
    for job_id, attempt, at, due in map(json.loads, notes.read_text().splitlines()):
        assert at >= max(due or 0, earliest.get(job_id, 0)) - 0.001, f"{job_id} came early"
        deliveries[job_id].append((attempt, at))
    gaps = [b - a for job_id in doomed for (_, a), (_, b) in pairwise(deliveries[job_id])]
    # A worker that is killed or loses its claim starts no backoff.
    assert sum(gap < BACKOFF_S for gap in gaps) <= 2 * WORKERS
    summary = f"{len(acknowledged)} acknowledged, {len(dead)} dead, {len(cancelled)} cancelled"
    record_property("summary", f"{summary}, {len(ends) - len(earliest)} periodic")


if __name__ == "__main__":
    work(Path(sys.argv[1]))
