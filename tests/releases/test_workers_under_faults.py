"""`queue.work` under faults, beside a worker of the last release: each job takes effect once."""

import asyncio
import subprocess
import sys
from contextlib import ExitStack

import pytest

import zraft
from tests.cluster.recipe_fixtures import PATIENCE_S, eventually
from tests.releases.programs import LAST, python, unpack

pytestmark = [pytest.mark.cluster, pytest.mark.thorough]

LEDGER = """
import zraft

class Ledger(zraft.Replicated):
    calls: int = 0

    @zraft.command
    def note(self) -> None:
        self.calls += 1
"""
WORKER = """
import asyncio, sys, zraft
from ledger import Ledger

cluster, kind = sys.argv[1:]
client = zraft.Client(cluster, timeout=1)

def handle(job):
    job.on_ack.put(f"done/{job.id}", kind)
    if job.value % 50 == 0 and job.attempt == 1:
        raise zraft.Conflict("planned")
    if job.value % 10 == 0 and kind != "tasks":
        client.proxy(Ledger, fence=job).note()

if kind == "tasks":
    queue = zraft.AsyncClient(cluster, timeout=1).queue("mail")
    asyncio.run(queue.work(handle, visibility=3, concurrency=4, backoff=0.1))
else:
    client.queue("mail").work(handle, visibility=3, concurrency=4 if kind == "4" else 1)
"""
SHORT_PROGRAM = """
import zraft

with zraft.Client(once=True, timeout=30) as client:
    queue = client.queue("mail")
    for number in range(4):
        queue.put(number)
    queue.work(lambda job: job.on_ack.put(f"done/{job.value}", ""), burst=True)
    assert [item.version for item in client.kv.scan("done/")] == [1, 1, 1, 1]
    assert queue.size() == 0
"""


@pytest.fixture(autouse=True)
def _own_directory(tmp_path, tmp_path_factory, monkeypatch):
    monkeypatch.setenv("ZRAFT_HOME", str(tmp_path_factory.mktemp("h")))
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)


async def put_jobs(cluster):
    async with cluster.async_client(timeout=PATIENCE_S) as client:
        return await asyncio.gather(*map(client.queue("mail").put, range(300)))


def test_kills_lost_replies_cancellations_and_a_deploy(tmp_path):
    def start(kind):
        program = released.get(kind, [sys.executable])
        code = f"import sys; sys.path.append('.')\n{WORKER}"
        worker = stack.enter_context(subprocess.Popen([*program, "-c", code, cluster.name, kind]))
        stack.callback(worker.kill)
        return worker

    def make_busy():
        ids.extend(asyncio.run(put_jobs(cluster)))

    def have_all_worked():
        if queue.size() < 100:
            make_busy()
        return len({item.value for item in client.kv.scan("done/")}) == len(workers) or None

    ids, released = [], {"released": python(unpack(LAST, tmp_path / "release"))}
    (tmp_path / "ledger.py").write_text(LEDGER)
    with zraft.start(objects=["ledger:Ledger"]) as cluster, ExitStack() as stack:
        client = stack.enter_context(cluster.client(timeout=PATIENCE_S))
        queue = client.queue("mail")
        workers = {kind: start(kind) for kind in (*released, "1", "4", "tasks")}
        eventually("each worker has run a job", have_all_worked)
        cancelled = set()
        for kind in ("released", "1", "4", "tasks"):
            make_busy()
            cluster.faults.lose_reply(call="txn", times=10)
            cancelled |= {job.id for job in queue.jobs(limit=3) if queue.cancel(job.id)}
            make_busy()
            workers[kind].kill()
            cluster.restart(*cluster.kill("leader"))
            workers[kind] = start(kind)
        (tmp_path / "ledger.py").write_text(LEDGER.replace("+= 1", "+= 10"))
        command = [sys.executable, "-m", "zraft", "-C", cluster.name, "cluster", "deploy"]
        with subprocess.Popen(command) as deploy:
            while deploy.poll() is None:
                ids.append(queue.put(len(ids)))
        assert deploy.returncode == 0
        while left := queue.size():  # thousands of jobs, so the deadline is for progress
            eventually("another job ends", lambda left=left: queue.size() < left or None)
        effects = {item.key.decode(): item.version for item in client.kv.scan("done/")}
        assert effects == {f"done/{one}": 1 for one in ids if one not in cancelled}
        assert [worker.poll() for worker in workers.values()] == len(workers) * [None]


def test_every_single_fault_of_a_call():
    words = ["run", "-n", "1", "--exhaustive", "--", sys.executable, "-c", SHORT_PROGRAM]
    done = subprocess.run(
        [sys.executable, "-m", "zraft", *words], capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stderr
    assert "single faults survived" in done.stderr
