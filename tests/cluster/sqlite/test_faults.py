"""Transfers from several processes keep every acknowledged commit, whatever fails.

Each test ends with `Bank.check`. `ZRAFT_TEST_SEED` changes the programs' choices.
"""

import random
import signal
import sqlite3
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from itertools import product

import psutil
import pytest

import zraft
from tests.cluster.harness import STEADY
from tests.cluster.in_process import run_in_process
from tests.cluster.sqlite.bank import PATIENCE_S, SEED, Bank, ThisHost
from tests.cluster.sqlite.transfers import key_of_turn
from tests.cluster.supervised import NAME, home
from zraft import clock
from zraft.sqlite.connecting import open_in
from zraft.sqlite.store.cluster import SharedCluster
from zraft.sqlite.store.layout import Keys, State, decode_head
from zraft.sqlite.store.turn import LEASE_S

pytestmark = [pytest.mark.cluster, pytest.mark.thorough]

KEYS = Keys("bank")
UNKNOWN = "SQLITE_IOERR_COMMIT_ATOMIC"


@contextmanager
def bank_on(nodes, settings=None):
    """Give a new cluster, a client of it, and a bank in it."""
    with (
        home() as place,
        zraft.start(nodes=nodes, settings=settings, environ=place.environ) as cluster,
        cluster.client(timeout=PATIENCE_S, once=True) as client,
        Bank(place.base, ThisHost(place.environ | {"ZRAFT_CLUSTER": cluster.name})) as bank,
    ):
        yield cluster, client, bank


def test_the_death_of_a_leader_fails_no_statement():
    with bank_on(3) as (cluster, _, bank):
        bank.open()
        for _ in range(4):
            [killed] = cluster.kill("leader")
            bank.work()
            assert cluster.leader() != killed
            cluster.restart(killed)
            cluster.wait("up=3")
        bank.check()
        assert not bank.errors()


def test_a_leader_that_hangs_or_is_cut_off_fails_no_statement():
    with bank_on(3) as (cluster, _, bank):
        bank.open()
        [paused] = cluster.pause("leader")
        bank.work()
        cluster.resume(paused)
        bank.work()
        cut_off = cluster.leader()
        cluster.partition(cut_off)
        cluster.wait(f"leader!={cut_off}")
        bank.work()
        cluster.heal()
        bank.check()
        assert not bank.errors()


def test_a_power_cut_of_all_nodes_loses_no_acknowledged_commit():
    with bank_on(3) as (cluster, _, bank):
        bank.open()
        for _ in range(2):
            assert len(cluster.kill("all", power_cut=True)) == 3
            cluster.restart("down")
            bank.work()
        bank.check()


# Writers that die, hang or are interrupted


STEPS = range(9)
"""Of `Victim`. A large transfer stages in three writes, commits, and tidies in at least four."""


def take_turn_away(client, pid):
    """Free a process's turn, as the manual says. Return how far its commit had come."""
    state = decode_head(client.kv.entry(KEYS.head).item).state
    assert client.kv.delete(key_of_turn(client, pid))
    return state


def kill_a_writer(bank, step):
    """Start a teller, and return its pid once it has killed itself in a commit."""
    name, process = bank.start(f"victim SIGKILL {step}")
    bank.write_off(name)
    assert process.returncode == -signal.SIGKILL
    return process.pid


def test_writers_are_killed_before_each_write_of_a_commit():
    with bank_on(1, STEADY) as (_, client, bank):
        bank.open(tellers=1)
        states = set()
        for step in STEPS:
            states.add(take_turn_away(client, kill_a_writer(bank, step)))
            bank.wait_for_commits(1)
        bank.check()
        assert states == set(State)
        assert not bank.errors()


def test_the_turn_of_a_killed_writer_ends_by_itself_and_delays_no_reader():
    with bank_on(1, STEADY) as (_, client, bank):
        bank.open(tellers=1)
        pid = kill_a_writer(bank, STEPS[-2])
        reads, killed_ms = len(bank.notes.of("read")), clock.now_ms()
        bank.wait_until("the turn has ended", lambda: not key_of_turn(client, pid))
        assert clock.now_ms() - killed_ms < 2000 * LEASE_S
        assert len(bank.notes.of("read")) > reads + 1
        bank.work()
        bank.check()
        assert not bank.errors()


def test_a_paused_writer_that_has_lost_its_turn_overwrites_nothing():
    with bank_on(1, STEADY) as (_, client, bank):
        bank.open(tellers=2)
        name, process = bank.start(f"victim SIGSTOP {' '.join(map(str, STEPS))}")
        victim, states = psutil.Process(process.pid), set()
        for _ in STEPS:
            bank.wait_until("it has paused", lambda: victim.status() == psutil.STATUS_STOPPED)
            states.add(take_turn_away(client, victim.pid))
            bank.wait_for_commits(3)
            victim.resume()
        bank.work()
        bank.check()
        assert states == set(State)
        errors = bank.notes.of("error")
        assert errors
        assert all(one["by"] == name and "has lost its turn" in one["text"] for one in errors)


def test_an_interrupt_leaves_a_whole_transfer_or_none_and_no_turn():
    with bank_on(1, STEADY) as (_, _, bank):
        bank.open(tellers=1)
        for _ in range(2):
            bank.start("interrupted")

        def is_enough():
            files = [note["file"] for note in bank.notes.of("struck")]
            outcomes = [
                bank.tokens("unknown") & bank.tokens(one) for one in ("stored", "not stored")
            ]
            in_vfs = any("zraft/sqlite/store/" in file for file in files)
            return len(files) >= 50 and in_vfs and all(outcomes)

        bank.wait_until("interrupts have struck before and after commits", is_enough)
        bank.check()


def test_no_blow_at_nodes_and_writers_loses_a_commit_or_gives_a_stale_row():
    draws = random.Random(SEED)
    with bank_on(3) as (cluster, _, bank), ExitStack() as undo:
        bank.start("reader")
        tellers = [bank.start("teller") for _ in range(4)]

        def kill_a_node():
            undo.callback(cluster.restart, *cluster.kill(draws.choice(["leader", "follower"])))

        def pause_the_leader():
            undo.callback(cluster.resume, *cluster.pause("leader"))

        def cut_the_leader_off():
            cluster.partition(cluster.leader())
            undo.callback(cluster.heal)

        def pause_a_teller():
            _, process = draws.choice(tellers)
            process.send_signal(signal.SIGSTOP)
            undo.callback(process.send_signal, signal.SIGCONT)

        def kill_a_teller():
            name, process = tellers.pop(draws.randrange(len(tellers)))
            process.kill()
            bank.write_off(name)
            tellers.append(bank.start("teller"))

        def cut_tellers_off():
            cluster.faults.late_reply(prefix=KEYS.blocks, delay_ms=60_000, times=4)
            cluster.faults.lose_request(seed=draws.getrandbits(32), times=4)
            undo.callback(cluster.heal)

        at_nodes = kill_a_node, pause_the_leader, cut_the_leader_off
        blows = [*product(at_nodes, (pause_a_teller, kill_a_teller, cut_tellers_off))]
        for pair in draws.sample(blows, len(blows)):
            bank.work()
            for blow in draws.sample(pair, 2):
                blow()
            bank.wait_for_commits(draws.choice([1, 10]))
            undo.close()
            cluster.wait("up=3")
        bank.work()
        bank.check()
        assert bank.error_codes() <= {"SQLITE_IOERR", UNKNOWN}


# Lost messages


def test_lost_requests_and_replies_fail_no_statement():
    with bank_on(3) as (cluster, _, bank):
        bank.open()
        faults = cluster.faults
        faults.lose_reply(seed=SEED)
        faults.lose_request(seed=SEED + 1)
        faults.duplicate(faults.all_links(), 0.05, seed=SEED)
        faults.drop(faults.all_links(), 0.02, seed=SEED)
        while min(fault.hits for fault in faults.list()) < 5:
            bank.work()
        cluster.heal()
        bank.check()
        assert not bank.errors()


def test_a_commit_whose_replies_are_all_lost_is_unknown_and_not_failed():
    with bank_on(1, STEADY) as (cluster, _, bank):
        bank.open(tellers=2)
        # The write that joins the queue names no block, so a teller still gets to its commit.
        cluster.faults.late_reply(prefix=KEYS.blocks, delay_ms=60_000, times=0)
        bank.wait_until("an unknown outcome", lambda: UNKNOWN in bank.error_codes())
        cluster.heal()
        bank.work()
        bank.check()
        assert bank.tokens("unknown") & bank.tokens("stored")


def test_without_a_majority_all_get_errors_and_then_recover():
    with bank_on(3) as (cluster, _, bank):
        bank.open()
        cluster.kill("leader", "follower")
        bank.wait_until(
            "each program has had an error",
            lambda: len({note["by"] for note in bank.notes.of("error")}) == 4,
        )
        cluster.restart("down")
        bank.work()
        bank.check()
        assert bank.error_codes() <= {"SQLITE_IOERR", UNKNOWN}


def failure_of(step, *arguments):
    """Return the code of the error that a call raises. It must come well before its `timeout`."""
    began_ms = clock.now_ms()
    with pytest.raises(sqlite3.OperationalError) as raised:
        step(*arguments)
    assert clock.now_ms() - began_ms < 20_000
    return raised.value.sqlite_errorname


def test_without_a_majority_each_kind_of_call_fails_in_bounded_time():
    with (
        home() as place,
        zraft.start(environ=place.environ) as cluster,
        cluster.client() as client,
    ):
        connect = partial(open_in, SharedCluster(client), timeout=60, isolation_level=None)
        with closing(connect("shop")) as reader, closing(connect("shop")) as writer:
            writer.execute("CREATE TABLE items (name)")
            writer.execute("BEGIN IMMEDIATE")
            writer.execute("INSERT INTO items VALUES ('in doubt')")
            cluster.kill("leader", "follower")

            assert failure_of(writer.commit) in {"SQLITE_IOERR", UNKNOWN}
            writer.rollback()
            assert failure_of(reader.execute, "SELECT * FROM items") == "SQLITE_IOERR"
            assert failure_of(writer.execute, "INSERT INTO items VALUES ('no')") == "SQLITE_IOERR"
            assert failure_of(connect, "another") == "SQLITE_IOERR"

            cluster.restart("down")
            cluster.leader()
            writer.execute("INSERT INTO items VALUES ('later')")
            names = {name for (name,) in reader.execute("SELECT * FROM items")}
            assert names - {"in doubt"} == {"later"}


# A full store, and a restore


def fill(db):
    """Add 10 MB, in rows of 100 KB."""
    db.execute("CREATE TABLE ballast (data)")
    for _ in range(100):
        db.execute("INSERT INTO ballast VALUES (randomblob(100000))")


def test_a_full_store_refuses_commits_serves_reads_and_has_a_way_out():
    with (
        bank_on(1, STEADY | {"store": {"max_bytes": "6 MiB"}}) as (_, client, bank),
        closing(open_in(SharedCluster(client), "bank", timeout=60, isolation_level=None)) as db,
    ):
        bank.open()
        with pytest.raises(sqlite3.OperationalError, match="database or disk is full"):
            fill(db)
        bank.wait_until("five transfers are refused", lambda: len(bank.tokens("not stored")) >= 5)
        reads = len(bank.notes.of("read"))
        bank.wait_until("reads go on", lambda: len(bank.notes.of("read")) > reads + 1)

        db.execute("PRAGMA secure_delete = ON")
        while db.execute(
            "DELETE FROM ballast WHERE rowid IN (SELECT rowid FROM ballast LIMIT 2)"
        ).rowcount:
            pass
        db.execute("VACUUM")
        bank.work()
        bank.check()
        for code, text in bank.errors():  # a full store gives up its history first
            assert code == "SQLITE_FULL" or "snapshot too old" in text


def test_a_backup_under_load_is_restored_and_old_connections_say_so():
    with home() as place:
        environ = place.environ | {"ZRAFT_CLUSTER": NAME}
        backup = str(place.base / "bank.zbak")

        def run(*words):
            done = run_in_process(list(words), environ)
            assert done.returncode == 0, done.stderr

        place.up(1)
        with Bank(place.base, ThisHost(environ)) as bank:
            bank.open()
            before_backup = bank.tokens("stored")
            run("backup", "save", backup)
            may_be_in_backup = bank.tokens("begun")
            bank.work()
            run("cluster", "down", "--purge", "--yes")
            run("backup", "restore", backup, "-n", "1", "--yes")
            bank.wait_until(
                "each program was told to connect again",
                lambda: (
                    len(
                        {note["by"] for note in bank.notes.of("stored", "read") if note["restores"]}
                    )
                    == 4
                ),
            )
            bank.work()
            found = bank.close()
        stored = bank.notes.of("stored")
        after_restore = {note["token"] for note in stored if note["restores"]}
        undone = bank.tokens("stored") - may_be_in_backup - after_restore
        assert found >= before_backup | after_restore
        assert undone
        assert not found & undone
        assert {note["restores"] for note in stored} == {0, 1}
