"""The worker of a real node: what it runs, how much memory it gets, and when it ends."""

import asyncio
import importlib
import os
import resource
import signal
import sys
from functools import partial

import pytest

import zraft
from tests.cluster import harness
from tests.cluster.supervised import home
from zraft.system import processes
from zraft.system.memory import memory_limits

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

wait_until = partial(harness.wait_until, timeout_ms=60_000)

SOURCE = """
import functools, os, pathlib, subprocess, time
import zraft

HERE = pathlib.Path(__file__).parent
EDITION = "first"
CACHE = {}
(HERE / f"imported-{EDITION}-{os.getpid()}").touch()
DIGITS = open(HERE / "digits", "rb")
DIGITS.read(1)
POOL = None

@functools.cache
def known():
    return {}

def home():  # the pid of the node, or of the worker whose fork this is
    return os.getpid() if (HERE / f"node-{os.getpid()}").exists() else os.getppid()

class Sales(zraft.Database):
    schema = {1: "CREATE TABLE sales (cents INTEGER)"}

    @zraft.command
    def sell(self) -> int:
        return self.db.execute("INSERT INTO sales VALUES (100)").lastrowid

    @zraft.query
    def report(self, gate: str, padding: str = "") -> tuple[int, int, str]:
        (HERE / f"{gate}-{home()}-{os.getpid()}").touch()
        time.sleep(0.1)
        while not (HERE / gate).exists():
            time.sleep(0.01)
        (count,) = self.db.execute("SELECT count(*) FROM sales").fetchone()
        return count, home(), EDITION + padding

    @zraft.command
    def sell_and_clear(self) -> None:
        self.sell()
        CACHE.clear()

    @zraft.command
    def sell_and_forget(self) -> None:
        self.sell()
        known().clear()

    @zraft.query
    def known_count(self) -> tuple[int, int]:
        time.sleep(0.1)
        if not known():
            (known()["count"],) = self.db.execute("SELECT count(*) FROM sales").fetchone()
        return known()["count"], POOL.submit(home).result() if POOL else home()

    @zraft.query
    def use_the_system(self) -> tuple[bytes, int, int]:
        time.sleep(0.1)
        child = subprocess.Popen(["sleep", "600"])
        return DIGITS.read(), child.pid, self.db.execute("SELECT random()").fetchone()[0]

    @zraft.query
    def cached_count(self) -> int:
        if not CACHE:
            time.sleep(0.1)
            (CACHE["count"],) = self.db.execute("SELECT count(*) FROM sales").fetchone()
        return CACHE["count"]

    @zraft.query
    def count_cached_rows(self, rows: int) -> int:
        numbers = "WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n LIMIT ?)"
        if not CACHE:
            for (number,) in self.db.execute(f"{numbers} SELECT i FROM n", (rows,)):
                CACHE[number] = number
        return len(CACHE)

    @zraft.command
    def rename(self, edition: str) -> None:
        global EDITION
        EDITION = edition

    @zraft.query
    def fail(self) -> None:
        time.sleep(0.1)
        {}["missing"]

    @zraft.query
    def fetch_all(self) -> int:
        rows = "WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i FROM n LIMIT 10000)"
        return len(self.db.execute(f"{rows} SELECT zeroblob(100000) FROM n").fetchall())
"""


class Site:
    def __init__(self, cluster, kind, directory):
        self.cluster, self.kind, self.directory = cluster, kind, directory
        self.sales = cluster.proxy(kind, timeout=60)
        self.node_pid = cluster.up().statuses(timeout_ms=30_000)["n1"].pid
        (directory / "open").touch()
        self.note_node()

    def note_node(self):
        pid = self.cluster.up().statuses(timeout_ms=30_000)["n1"].pid
        (self.directory / f"node-{pid}").touch()

    def worker_pid(self):
        return self.sales.report("open")[1]

    def during_report(self, gate, action):
        """Call `action` with the pid of the process that runs a report; return the report."""

        async def run():
            async with self.cluster.async_client(timeout=60) as client:
                report = asyncio.ensure_future(client.proxy(self.kind).report(gate))
                while not (found := [*self.directory.glob(f"{gate}-{pid}-*")]):
                    assert not report.done(), report.result()
                    await asyncio.sleep(0.01)
                if action(int(found[0].name.rpartition("-")[2])) == "leave":
                    return report.cancel()
                (self.directory / gate).touch()
                return await report

        pid = self.worker_pid()
        return asyncio.run(run())


@pytest.fixture
def site(tmp_path, monkeypatch, request):
    (tmp_path / "reported.py").write_text(SOURCE + getattr(request, "param", ""))
    (tmp_path / "digits").write_bytes(b"0123456789" * 2000)
    monkeypatch.syspath_prepend(tmp_path)
    kind = importlib.import_module("reported").Sales
    try:
        with (
            home() as place,
            zraft.start(objects=[kind], nodes=1, environ=place.environ) as cluster,
        ):
            yield Site(cluster, kind, tmp_path)
    finally:
        module = sys.modules.pop("reported")
        module.DIGITS.close()
        if module.POOL:
            module.POOL.shutdown()


def wait_for_end(pid):
    def has_ended():
        stat = processes.read_stat(pid)
        return stat is None or stat.ended or None

    wait_until("the worker's end", has_ended)


def kill(pid):
    os.kill(pid, signal.SIGKILL)


@pytest.mark.thorough
def test_a_long_query_runs_beside_writes_and_only_it_fails_if_its_worker_dies(site):
    assert site.sales.sell() == 1
    count, pid, _ = site.during_report("first", lambda _: site.sales.sell())
    assert (count, site.sales.sell()) == (1, 3)
    assert pid != site.node_pid
    padding = "x" * 1_000_000  # more than the socket holds
    assert site.sales.report("open", padding) == (3, pid, f"first{padding}")
    with pytest.raises(KeyError, match="missing") as raised:
        site.sales.fail()
    assert "reported.py" in "".join(raised.value.__notes__)

    with pytest.raises(zraft.InvalidCommand, match="ended with signal 9"):
        site.during_report("second", kill)
    with pytest.raises(zraft.RequestError):
        site.sales.report("never", timeout=0.5)
    assert site.worker_pid() == pid  # neither of them has cost a new worker

    runs = []
    with pytest.raises(zraft.InvalidCommand, match="ended with signal 9"):
        site.during_report("third", lambda run: runs.append(run) or kill(pid) or wait_for_end(run))
    pid = site.worker_pid()
    assert pid != site.node_pid

    site.during_report("fourth", lambda run: runs.append(run) or kill(site.node_pid) or "leave")
    for process in (pid, *runs):
        wait_for_end(process)


@pytest.mark.thorough
def test_each_run_begins_as_the_import_ended_and_leaves_no_process(site):
    pid = site.worker_pid()
    for count in (1, 2):
        site.sales.sell_and_forget()
        assert site.sales.known_count() == (count, pid)
    digits, children, draws = zip(*(site.sales.use_the_system() for _ in range(2)), strict=True)
    assert ({*digits}, len({*draws})) == ({(b"0123456789" * 2000)[1:]}, 2)
    for child in children:
        wait_for_end(child)


THREADS = """
from concurrent.futures import ThreadPoolExecutor
POOL = ThreadPoolExecutor(1)
POOL.submit(int).result()
"""


@pytest.mark.thorough
@pytest.mark.parametrize("site", [THREADS], indirect=True, ids=["pool"])
def test_threads_of_the_import_work_in_each_run_and_other_code_is_never_imported(site):
    pid = site.worker_pid()
    assert pid != site.node_pid
    for count in (1, 2):
        site.sales.sell_and_forget()
        assert site.sales.known_count() == (count, pid)
    (site.directory / "reported.py").write_text(SOURCE.replace('"first"', '"second"'))
    assert site.sales.report("open") == (2, site.node_pid, "first")
    assert not [*site.directory.glob("imported-second-*")]
    wait_for_end(pid)


@pytest.mark.thorough
def test_code_that_is_installed_but_not_deployed_never_runs(site):
    pid = site.worker_pid()
    (site.directory / "reported.py").write_text(SOURCE.replace('"first"', '"second"'))
    assert site.sales.report("open") == (0, pid, "first")
    kill(pid)
    (event,) = wait_until("the event", lambda: site.cluster.events("worker.missing") or None)
    assert "reported.py has changed" in event["reason"]
    assert site.sales.report("open") == (0, site.node_pid, "first")
    assert not [*site.directory.glob("imported-second-*")]

    site.cluster.restart("n1")
    site.note_node()
    _, pid, edition = site.sales.report("open")
    assert edition == "second"
    site.cluster.stop()
    wait_for_end(pid)


@pytest.mark.thorough
def test_a_long_query_sees_a_global_variable_that_a_command_has_set(site):
    pid = site.worker_pid()
    site.sales.rename("renamed")
    assert site.sales.report("open") == (0, site.node_pid, "renamed")
    (event,) = wait_until("the event", lambda: site.cluster.events("worker.missing") or None)
    assert "reported.EDITION" in event["reason"]
    assert site.cluster.up().statuses(timeout_ms=30_000)["n1"].worker_problem == event["reason"]
    wait_for_end(pid)


@pytest.mark.thorough
def test_a_cache_that_commands_clear_is_never_stale(site):
    for count in (1, 2, 3):
        site.sales.sell_and_clear()
        assert site.sales.cached_count() == count
    for _ in range(2):  # nor is it left half filled by an interruption
        site.sales.sell_and_clear()
        assert site.sales.count_cached_rows(200_000) == 200_000


@pytest.mark.thorough
@pytest.mark.needs("linux")
def test_a_query_gets_no_more_memory_than_the_node_has_room_for(site):
    pid = site.worker_pid()
    used_bytes = max(limit.used_bytes for limit in memory_limits(site.node_pid))
    limits = used_bytes + (200 << 20), resource.RLIM_INFINITY
    resource.prlimit(site.node_pid, resource.RLIMIT_DATA, limits)
    with pytest.raises(zraft.InvalidCommand, match=r"a query may use 1?\d\d MiB of memory"):
        site.sales.fetch_all()
    assert (site.sales.sell(), site.worker_pid()) == (1, pid)
