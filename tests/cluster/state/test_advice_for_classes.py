"""The advice for problems that a user's class causes."""

import asyncio
import contextlib
import os
import signal

import pytest

import zraft
from tests.cluster.following import follow, wait_for_end, wait_for_problem
from tests.cluster.harness import STEADY, read_events, wait_until
from tests.cluster.supervised import NAME, home
from tests.support.accounts import Account, Project
from tests.support.advice import commands_in
from zraft.node.server.members.digests import INTERVAL
from zraft.system.processes import read_command

pytestmark = [pytest.mark.cluster, pytest.mark.thorough]

SOURCE = """
import os, sys, time
import zraft
from zraft.machine.database.machine import DatabaseMachine
from zraft.machine.kv.store import KV

def has(quirk):
    node = os.path.basename(sys.argv[sys.argv.index("--dir") + 1]) if "--dir" in sys.argv else ""
    return os.path.exists(f"{{os.path.dirname(__file__)}}/{{quirk}}.{{node}}")

while has("slow-start"):
    time.sleep(0.05)
if has("other-sqlite"):
    DatabaseMachine.sqlite_version = "3.99.0"
KV.digest = lambda store, digest=KV.digest: digest(store) ^ has("other-store")

class Account(zraft.Replicated):
    paid: int = 0

    @zraft.command
    def charge(self) -> int:
        while has("frozen"):
            time.sleep(0.05)
        time.sleep(0.05 * has("slow"))
        self.paid += {fee} + has("other-fee")
        return self.paid

class Books(zraft.Database):
    schema = {{1: "CREATE TABLE a (id INTEGER PRIMARY KEY)", {migration}}}

    @zraft.command
    def add(self) -> None:
        self.db.execute("INSERT INTO a DEFAULT VALUES")
"""


class Bank(Project):
    """Three nodes, which files can give quirks."""

    def __init__(self, place):
        super().__init__(place)
        self.environ |= {f"ZRAFT_TIMING_{k.upper()}": str(v) for k, v in STEADY["timing"].items()}
        self.blanks = {"fee": 1, "migration": ""}
        self.edit()
        self.run("cluster up -n 3 --object bank:Account --object bank:Books")
        self.cluster = zraft.Cluster.open(NAME, self.environ)

    def edit(self, **blanks):
        self.blanks |= blanks
        self.write(SOURCE.format(**self.blanks))

    def give(self, quirk, *nodes):
        for node in nodes:
            (self.directory / f"{quirk}.{node}").touch()

    def end_quirks(self):
        for path in self.directory.glob("*.n?"):
            path.unlink()

    def wait_for_stop(self, *nodes):
        def have_stopped():
            rows = self.cluster.table()
            return all(rows[node].state == "fatal" for node in nodes) or None

        wait_until(f"{nodes} stop", have_stopped, timeout_ms=60_000)

    def follow(self, code):
        follow(self.cluster, code, self.run, by_hand=self.end_quirks)

    def charge(self, count, timeout=90):
        async def all_at_once():
            async with zraft.AsyncClient(NAME, environ=self.environ, timeout=timeout) as client:
                account = client.proxy(Account)
                await asyncio.gather(*(account.charge() for _ in range(count)))

        asyncio.run(all_at_once())


@pytest.fixture(scope="module")
def shared():
    with home() as place:
        yield Bank(place)


@pytest.fixture
def bank(shared):
    """Lend the cluster with n1 as its leader, and check that it is whole and serves afterwards."""
    with contextlib.closing(shared.cluster) as cluster:
        if cluster.wait_for(["leader"], timeout_ms=60_000).leader != "n1":
            shared.run("node transfer-leadership --to n1")
        yield shared
        shared.end_quirks()
        shared.charge(1)
        cluster.wait_for(["up=3", "converged"], timeout_ms=60_000)


def test_a_slow_start_is_waited_for(bank):
    bank.give("slow-start", "n3")
    os.kill(bank.cluster.table()["n3"].pid, signal.SIGKILL)
    bank.follow("node-starting")


def test_a_slow_follower_catches_up_on_a_faster_host(bank):
    bank.give("slow", "n3")
    bank.charge(2000)
    bank.follow("node-behind")


def test_an_overload_ends_when_the_commands_are_faster(bank):
    bank.give("slow", "n1", "n2", "n3")
    with pytest.raises(zraft.OutcomeUnknown):
        bank.charge(900, timeout=5)
    bank.follow("overloaded")


def test_a_failed_migration_is_corrected_and_deployed(bank):
    bank.edit(migration="2: 'CREATE UNIQUE INDEX once ON a (id * 0)'")
    for _ in range(2):
        bank.run("call Books.add")
    bank.run("cluster deploy", exits=78)
    bank.edit(migration="2: 'CREATE UNIQUE INDEX once ON a (id)'")
    bank.follow("migration-failed")


def test_a_deploy_brings_back_a_worker_that_found_edited_code(bank):
    def worker():
        events = read_events(bank.cluster.directory / "n3")
        pids = (one["child_pid"] for one in events if one["event"] == "worker.started")
        return next(filter(read_command, pids), None)

    pid = wait_until("n3 has a worker", worker, timeout_ms=60_000)
    bank.edit(fee=2)
    os.kill(pid, signal.SIGKILL)
    bank.follow("worker-missing")


def test_a_deploy_loads_the_same_sqlite_everywhere(bank):
    """The node only claims another version."""
    bank.give("other-sqlite", "n3")
    bank.run("node restart n3")
    bank.follow("sqlite-differs")


def test_a_deploy_ends_the_warning_of_a_node_whose_replay_differed(bank):
    bank.charge(1)
    bank.run("cluster wait --for converged")
    bank.run("node kill n3")
    bank.give("other-fee", "n3")
    bank.run("node start n3")
    bank.follow("results-differ")


def test_a_node_that_diverges_stays_critical_after_it_has_stopped(bank):
    bank.give("other-store", "n3")
    with zraft.Client(NAME, environ=bank.environ, timeout=60) as client:
        for _ in range(INTERVAL):
            client.kv.put("key", "value")
    bank.wait_for_stop("n3")
    bank.follow("states-differ")


def test_two_nodes_that_disagree_wait_until_the_third_starts(bank):
    bank.run("node stop n3")
    bank.give("other-fee", "n2")
    with pytest.raises(zraft.OutcomeUnknown):
        bank.charge(1, timeout=1)
    problem = wait_for_problem(bank.cluster, "voter-awaited")
    assert "n1 computes another result than n2 for entry" in problem.text
    assert "(the command Account.charge)" in problem.text
    (_, start), *_other_ways = commands_in(problem.advice)
    bank.run(start)
    wait_for_end(bank.cluster, "voter-awaited")
    bank.follow("results-differ")
