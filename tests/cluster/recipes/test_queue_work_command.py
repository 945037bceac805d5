"""`zraft queue work`: imports, output and signals."""

import json
import os
import signal
import subprocess
import sys
from contextlib import ExitStack

import psutil
import pytest

from tests.cluster.recipe_fixtures import PATIENCE_S, client, cluster, eventually, shared  # noqa: F401
from zraft import clock
from zraft.client.recipes.stop_signals import ECHO_MS

# ruff: noqa: F811
pytestmark = [pytest.mark.cluster, pytest.mark.slow]

TASKS = """
from __future__ import annotations
import asyncio, dataclasses, functools, multiprocessing, select, signal, sqlite3, sys, threading
import zraft

client = zraft.Client()
database = sqlite3.connect(":memory:")

@dataclasses.dataclass
class Mail:
    to: str

def send(job: zraft.Delivery[Mail], session: OnlyForTypeCheckers = None):
    database.execute("SELECT 1")
    client.kv.put("sent", job.value.to or sys.exit(0))

async def send_async(job: zraft.AsyncDelivery[Mail]):
    client.kv.put("sent", job.value.to or sys.exit(0))

passed_on = functools.wraps(send_async)(lambda job: send_async(job))
own_loop = functools.wraps(send_async)(lambda job: asyncio.run(send_async(job)))

def wait(job):
    print("running", flush=True)
    # Python would not handle a signal that comes just before a read until that returns.
    while not select.select([sys.stdin], [], [], 0.05)[0]:
        pass
    job.check()

async def wait_async(job):
    await asyncio.to_thread(wait, job)

def fork(job):
    forks = multiprocessing.get_context("fork")
    ready = forks.Semaphore(0)
    child = forks.Process(target=lambda: (ready.release(), signal.pause()))
    child.start()
    ready.acquire()
    child.terminate()
    child.join()
    assert child.exitcode == -signal.SIGTERM

together = threading.Barrier(40)

async def meet(job):
    await asyncio.to_thread(together.wait, 60)

meet_in_own_loop = functools.wraps(meet)(lambda job: asyncio.run(meet(job)))

def value(mail: Mail): ...
def hidden(job: zraft.Delivery[OnlyForTypeCheckers]): ...
def two(context, job): ...
"""
UNTIDY = """
import weakref

report = open("report.txt", "w")

class Page: ...

def handle(job):
    print("handling")
    pages = weakref.WeakSet()
    for _ in range(20_000):
        page = Page()
        page.parent = page
        pages.add(page)
        assert len(pages) < 5_000
    report.write(job.value)
"""
FORKING = """
import concurrent.futures, multiprocessing, os, signal, subprocess, time

def terminate_at_once(job=None):
    child = multiprocessing.get_context("fork").Process(target=time.sleep, args=[20])
    child.start()
    child.terminate()
    child.join()
    assert child.exitcode == -signal.SIGTERM
    child = subprocess.Popen(["sleep", "20"], preexec_fn=os.setsid)  # this runs the hooks of a fork
    child.terminate()
    assert child.wait() == -signal.SIGTERM
    assert not signal.pthread_sigmask(signal.SIG_BLOCK, [])

def pools(job):
    context = multiprocessing.get_context(job.value)
    with context.Pool(2, maxtasksperchild=1) as pool:
        assert pool.map(abs, [-1, -2]) == [1, 2]
    with concurrent.futures.ProcessPoolExecutor(1, context) as pool:
        assert pool.submit(double, 2).result() == 4

def double(number):
    return 2 * number
"""
SLOW_IMPORT = """
import select, signal, sys, forking, tasks

forking.terminate_at_once()
print("importing", flush=True)
while not select.select([sys.stdin], [], [], 0.05)[0]:
    pass
sys.stdin.readline()
earlier = signal.signal(signal.SIGTERM, lambda *facts: callable(earlier) and earlier(*facts))
wait = tasks.wait
"""
AS_PID_1 = ["unshare", "--map-root-user", "--pid", "--fork", "--kill-child"]
WAITING = ["tasks:wait", "tasks:wait --concurrency 3", "tasks:wait_async --concurrency 3"]


def thorough(*values):
    return pytest.param(*values, marks=pytest.mark.thorough)


@pytest.fixture
def queue(client):
    yield client.queue("mail")
    client.queue("mail").purge()


@pytest.fixture
def start(cluster, tmp_path):
    def start(words, wrapper=()):
        command = [*wrapper, sys.executable, "-P", "-m", "zraft", "-C", cluster.name]
        command += ["queue", "work", "mail"]
        options = dict.fromkeys(["stdin", "stdout", "stderr"], subprocess.PIPE)
        options |= {"env": {**os.environ, **cluster.environ}, "cwd": tmp_path, "text": True}
        worker = stack.enter_context(subprocess.Popen([*command, *words.split()], **options))
        stack.callback(worker.kill)
        return worker

    (tmp_path / "tasks.py").write_text(TASKS)
    (tmp_path / "forking.py").write_text(FORKING)
    (tmp_path / "slow.py").write_text(SLOW_IMPORT)
    (tmp_path / "broken.py").write_text("import no_such_library")
    (tmp_path / "script.py").write_text("raise SystemExit")
    with ExitStack() as stack:
        yield start


@pytest.mark.parametrize("name", ["send", "send_async", *map(thorough, ["passed_on", "own_loop"])])
def test_it_runs_typed_jobs_and_prints_a_line_for_each(client, queue, start, name):
    ids = [queue.put({"to": to}) for to in ("", name)]
    worker = start(f"tasks:{name} --burst --backoff 10m,1h --jitter 0.5")
    out, err = worker.communicate()
    failed, done = map(str.split, out.splitlines())
    assert (failed[1:3], done[1:3]) == ([ids[0][-12:], "failed"], [ids[1][-12:], "done"])
    assert "in send" in err
    assert (worker.returncode, client.kv.get("sent")) == (0, name.encode())


@pytest.mark.ci_cases(2)
@pytest.mark.parametrize("words", WAITING)
@pytest.mark.parametrize("number", [signal.SIGTERM, thorough(signal.SIGINT)])
def test_the_first_signal_lets_the_job_finish(queue, start, words, number):
    queue.put("long")
    worker = start(words)
    assert worker.stdout.readline() == "running\n"
    worker.send_signal(number)
    assert any("stopping" in line for line in worker.stderr)
    queue.put("next")
    worker.communicate("\n")
    assert worker.returncode == 0
    assert [(job.value, job.attempts) for job in queue.jobs()] == [("next", 0)]


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("words", WAITING)
@pytest.mark.parametrize("number", [signal.SIGTERM, thorough(signal.SIGINT)])
def test_the_second_signal_releases_it(queue, start, words, number):
    queue.put("long")
    worker = start(f"{words} --visibility 1h --backoff 1h")
    assert worker.stdout.readline() == "running\n"
    worker.send_signal(number)
    assert any("stopping" in line for line in worker.stderr)
    clock.pause(2 * ECHO_MS)  # an earlier one would count as a copy of the first
    worker.send_signal(number)
    assert worker.wait(PATIENCE_S) == 128 + number
    assert [(job.state, job.attempts) for job in queue.jobs()] == [("waiting", 1)]


def test_sigterm_ends_the_child_of_a_job_and_an_idle_worker(client, queue, start):
    job_id = queue.put("fork")
    worker = start("./tasks.py:fork --json")
    line = json.loads(worker.stdout.readline())
    assert (line["id"], line["outcome"], line["error"]) == (job_id, "done", None)
    eventually("it is idle", lambda: client.kv.count("zraft/queue/mail/waiting/") or None)
    worker.terminate()
    assert worker.wait(PATIENCE_S) == 0


def outcomes_of(worker):
    out, err = worker.communicate()
    assert worker.returncode == 0, err
    return [line["error"] or line["outcome"] for line in map(json.loads, out.splitlines())]


@pytest.mark.parametrize("concurrency", [1, thorough(3)])
def test_a_job_can_terminate_a_child_that_it_has_only_just_forked(queue, start, concurrency):
    for number in range(6):
        queue.put(number)
    words = f"forking:terminate_at_once --concurrency {concurrency} --burst --max-attempts 1 --json"
    assert outcomes_of(start(words)) == 6 * ["done"]


@pytest.mark.thorough
@pytest.mark.parametrize("method", ["fork", "spawn", "forkserver"])
def test_a_job_can_use_process_pools(queue, start, method):
    queue.put(method)
    assert outcomes_of(start("forking:pools --burst --json")) == ["done"]


@pytest.mark.parametrize("name", ["meet_in_own_loop", thorough("meet")])
def test_no_claimed_job_waits_for_a_thread(queue, start, name):
    for number in range(40):
        queue.put(number)
    assert outcomes_of(start(f"tasks:{name} --concurrency 40 --burst --json")) == 40 * ["done"]


@pytest.mark.needs("namespaces")
def test_as_pid_1_it_heeds_sigterm_during_its_import(queue, start):
    queue.put("kept")
    container = start("slow:wait", AS_PID_1)
    assert container.stdout.readline() == "importing\n"
    psutil.Process(container.pid).children()[0].terminate()
    assert container.wait(PATIENCE_S) == 128 + signal.SIGTERM
    assert queue.jobs()[0].attempts == 0


@pytest.mark.thorough
@pytest.mark.needs("namespaces")
@pytest.mark.parametrize("function", ["tasks:wait", "slow:wait"])
def test_as_pid_1_it_lets_a_job_finish(queue, start, function):
    queue.put("long")
    container = start(function, AS_PID_1)
    if function == "slow:wait":  # its own handler of SIGTERM calls the one before it
        assert container.stdout.readline() == "importing\n"
        print(file=container.stdin, flush=True)
    assert container.stdout.readline() == "running\n"
    psutil.Process(container.pid).children()[0].terminate()
    assert any("stopping" in line for line in container.stderr)
    container.communicate("\n")
    assert (container.returncode, queue.size()) == (0, 0)


def test_garbage_and_open_files_are_treated_as_in_a_script(queue, start, tmp_path):
    (tmp_path / "untidy.py").write_text(UNTIDY)
    queue.put("buffered")
    out, err = start("untidy:handle --burst --json").communicate()
    assert (tmp_path / "report.txt").read_text() == "buffered", err
    assert json.loads(out)["outcome"] == "done"
    assert "handling" in err


@pytest.mark.thorough
def test_a_closed_pipe_stops_it_cleanly(queue, start):
    for _ in range(3):
        queue.put({"to": "ada"})
    worker = start("tasks:send")
    worker.stdout.close()
    assert worker.wait(PATIENCE_S) == 0
    assert "stopping, because stdout fails" in worker.stderr.read()
    assert [job.attempts for job in queue.jobs()] == [0, 0]


@pytest.mark.parametrize(
    ("words", "text"),
    [
        ("broken:send", 'broken.py", line 1'),
        ("tasks:value", "mail: zraft.Delivery[Mail]"),
        thorough("tasks.send", "is not MODULE:FUNCTION"),
        thorough("app.tasks:send", 'there is no module "app.tasks"'),
        thorough("script:send", "SystemExit"),
        thorough("tasks:sent", 'did you mean "send"'),
        thorough("tasks:client", "a function with one argument"),
        thorough("tasks:two", "a function with one argument"),
        thorough("tasks:hidden", "TYPE_CHECKING"),
        thorough("tasks:send --dead other", "--max-attempts"),
    ],
)
def test_a_mistake_is_reported_before_any_claim(queue, start, words, text):
    queue.put("kept")
    worker = start(f"{words} --burst")
    assert text in worker.communicate()[1]
    assert (worker.returncode, queue.jobs()[0].attempts) == (2, 0)
