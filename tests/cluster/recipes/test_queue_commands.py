"""`zraft queue` beside real workers, and what many workers cost."""

import asyncio
import json
import os
import subprocess
import sys
from contextlib import suppress

import pytest
from rich.cells import cell_len

import zraft
from tests.cluster.in_process import call_as_process
from tests.cluster.recipe_fixtures import PATIENCE_S, client, cluster, eventually, shared  # noqa: F401
from zraft.cli.main import main

# ruff: noqa: F811
pytestmark = [pytest.mark.cluster, pytest.mark.slow]


@pytest.fixture
def run(cluster):
    def run(*words, code=0, stream="stdout"):
        command = [sys.executable, "-m", "zraft", "queue", *words, "-C", cluster.name]
        options = {"env": {**os.environ, **cluster.environ}, "stdin": subprocess.DEVNULL}
        done = subprocess.run(command, capture_output=True, text=True, check=False, **options)
        assert done.returncode == code, done.stderr
        return done.stderr if code else getattr(done, stream)

    return run


@pytest.fixture
def on_terminal(cluster):
    def run(*words):
        def command():
            sys.stdout.isatty = lambda: True
            return main(["queue", *words, "-C", cluster.name, "--no-color"])

        done = call_as_process(command, {**os.environ, **cluster.environ, "COLUMNS": "80"})
        assert done.returncode == 0, done.stderr
        return done.stdout.decode().splitlines()

    return run


def kill(queue, value, text="no such address"):
    job_id = queue.put(value)
    with suppress(KeyError), queue.consume(max_attempts=1):
        raise KeyError(text)
    return job_id


def test_find_out_why_a_job_died_and_run_it_again(client, run):
    queue = client.queue("mail")
    job_id = kill(queue, {"to": "ada"})
    assert run("list", "mail").split()[5:] == ["mail", "0", "0", "0", "1"]
    shown = run("show", "mail", job_id)
    for part in ("dead", "{'to': 'ada'}", "KeyError: 'no such address'", "in kill\n"):
        assert part in shown
    assert run("retry", "mail", job_id) == "OK  retried 1 job\n"
    with queue.consume(timeout=0) as job:
        assert (job.id, job.attempt) == (job_id, 1)


@pytest.mark.thorough
def test_any_value_is_shown_as_text_and_as_json(client, run):
    queue = client.queue("odd")
    kill(queue, "\x1b[2J\nrow", text="\x1b[2J")
    for value in (b"\xff", {None: 1}, float("nan"), "x" * 100_000):
        queue.put(value)
    for number, data in enumerate((b"\xc1", b"\x91" * 400 + b"\x01")):
        client.kv.put(b"zraft/queue/odd/job/%d-\xff" % number, data)
    table = run("show", "odd")
    assert "\x1b" not in table
    assert len(table.splitlines()) == 2 + 7
    assert max(map(len, table.splitlines())) < 250
    document = json.loads(run("show", "odd", "--json", "--limit", "5"))
    assert (document["waiting"], document["dead"], document["more"]) == (6, 1, True)
    assert document["jobs"][-1]["value"] == "\x1b[2J\nrow"


@pytest.mark.thorough
def test_mistakes_change_nothing_and_say_what_to_try(cluster, client, run):
    queue = client.queue("kept")
    kill(queue, "dead")
    job_id = queue.put("waits")
    assert f"zraft -C {cluster.name} queue purge kept --yes" in run("purge", "kept", code=2)
    assert "--all" in run("retry", "kept", code=2)
    assert "it is waiting, and not dead" in run("retry", "kept", job_id, code=4)
    assert f"zraft -C {cluster.name} queue show kept" in run("cancel", "kept", "nonsense", code=4)
    lists = f"zraft -C {cluster.name} queue list"
    assert lists in run("cancel", "kapt", job_id, code=4)
    assert lists in run("retry", "kapt", "--all", stream="stderr")
    assert "running" in run("show", "kept", "--state", "failed", code=2)
    assert run("retry", "kept", "--all", "--field", "retried") == "1\n"
    assert run("purge", "kept", "--dead", "--yes", "--field", "removed") == "0\n"
    assert run("purge", "kept", "--yes") == "OK  removed 2 jobs\n"


def test_a_terminal_gets_dead_jobs_first_and_one_line_for_each(client, run, on_terminal):
    client.queue("view-a").put("job")
    queue, error = client.queue("view-b"), 50 * "no address "
    dead = kill(queue, 50 * "名字", error)
    waits, later = queue.put("waits"), queue.put("later", delay=600, id="visit-7")
    assert [line.split()[0] for line in on_terminal("list", "view")[1:]] == ["view-b", "view-a"]
    lines = on_terminal("show", "view-b")[2:]
    labels = [line.split()[0] for line in lines]
    assert labels == [dead[-12:], waits[-12:], "visit-7"]
    assert "KeyError: 'no address" in lines[0]
    assert max(map(cell_len, lines)) == 80

    piped = run("show", "view-b").splitlines()
    assert [line.split()[0] for line in piped[2:]] == [waits, later, dead]
    assert error in piped[-1]
    assert dead in on_terminal("show", "view-b", "-o", "wide")[-1]

    assert dead in on_terminal("show", "view-b", labels[0])[0]
    assert "id=      visit-7" in on_terminal("show", "view-b", later)
    assert on_terminal("retry", "view-b", labels[0]) == ["OK  retried 1 job"]
    assert on_terminal("cancel", "view-b", *labels) == ["OK  cancelled 3 jobs"]


def test_the_id_of_a_unique_job_goes_before_a_short_id(client, on_terminal):
    queue = client.queue("short")
    first = queue.put("first")
    queue.put("second", id=first[-12:])
    on_terminal("cancel", "short", first[-12:])
    assert [job.id for job in queue.jobs()] == [first]


def test_schedules_are_shown_but_add_no_row_to_a_pipe(client, run, on_terminal):
    with client.queue("chores").every("0 3 29 2 *", "bill", name="invoices"):
        eventually("it is recorded", lambda: client.kv.get("zraft/queue/chores/periodic/invoices"))
    for verb in ("list", "show"):
        assert "chores  invoices  0 3 29 2 * UTC  –" in on_terminal(verb, "chores")[-1]
        document = json.loads(*on_terminal(verb, "chores", "--json"))
        assert document["queues" if verb == "list" else "jobs"] == []
        (schedule,) = document["schedules"]
        assert schedule["next_period"].endswith("-02-29T03:00:00.000Z")
    assert run("list", "chores") == ""
    assert "invoices" in run("show", "chores", stream="stderr")


def test_a_long_schedule_fits_a_narrow_terminal(client, on_terminal):
    with client.queue("reports").every("30 7 * * MON-FRI", "report", tz="Europe/Berlin"):
        eventually("it is shown", lambda: on_terminal("list", "reports") or None)
    lines = on_terminal("list", "reports")
    assert "  every 30 7 * * MON-FRI Europe/Berlin" in lines
    assert max(map(len, lines)) <= 80


@pytest.mark.thorough
def test_the_schedule_of_a_lazy_client_waits_for_its_cluster(tmp_path, monkeypatch):
    monkeypatch.setenv("ZRAFT_HOME", str(tmp_path / "h"))
    threads = {*sys._current_frames()}
    with zraft.Client(lazy=True, timeout=PATIENCE_S) as lazy:
        schedule = lazy.queue("chores").every(3600, "clean up")
        (thread,) = {*sys._current_frames()} - threads
        assert isinstance(eventually("it has tried", lambda: schedule.error), zraft.Unavailable)
        with zraft.start(nodes=1) as started:
            monkeypatch.setenv("ZRAFT_CLUSTER", started.name)
            with lazy.queue("chores").consume(timeout=PATIENCE_S) as job:
                assert job.value == "clean up"
            lazy.close()
    eventually("its thread has ended", lambda: thread not in sys._current_frames() or None)


def test_the_worker_of_a_cancelled_job_is_told(client, run):
    queue = client.queue("long")
    queue.put("job")
    with pytest.raises(zraft.LockLost, match="it was cancelled"), queue.consume() as job:  # noqa: PT012
        run("cancel", "long", job.id)
        assert job.lost.wait(PATIENCE_S)
    assert client.kv.count("zraft/queue/long/") == 0


def test_twenty_workers_on_a_backlog_cost_hardly_more_than_one(cluster, client):
    async def drain(name):
        clients = [cluster.async_client(timeout=PATIENCE_S) for _ in range(20)]
        taken = []

        async def work(own):
            for _ in range(5):
                async with own.queue(name).consume(visibility=300) as job:
                    taken.append(job.value)

        await asyncio.gather(*(own.once().kv.put("opens", "its session") for own in clients))
        await asyncio.gather(*(clients[0].queue(name).put(n) for n in range(100)))
        first = client.noop().index
        await asyncio.gather(*map(work, clients))
        entries = client.noop().index - first
        await asyncio.gather(*(own.close() for own in clients))
        assert sorted(taken) == [*range(100)]
        return entries / 100

    assert asyncio.run(drain("backlog")) <= 6


def test_an_async_client_moves_on_when_its_loop_is_closed(cluster):
    """A web framework's test client runs each request in a loop of its own."""
    shared_client = cluster.async_client(timeout=PATIENCE_S, once=True)

    async def visit():
        async with shared_client.lock("visits"):
            return (await shared_client.kv.incr("visits")).value

    assert [asyncio.run(visit()) for _ in range(3)] == [1, 2, 3]
    asyncio.run(shared_client.close())
