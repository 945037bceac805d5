"""What becomes of a real node after an unexpected exception."""

import os
import shlex
import signal
from contextlib import contextmanager, suppress

import psutil
import pytest

from tests.cluster.following import follow
from tests.cluster.harness import live_cluster, wait_until
from tests.cluster.in_process import run_in_process
from tests.cluster.supervised import living
from zraft.cluster.connect.supervisors.record import rows_without_supervisor
from zraft.errors import ZraftError
from zraft.testing.live.directory import keep_logs, node_bugs
from zraft.topology.paths import read_cluster_file

pytestmark = [pytest.mark.cluster, pytest.mark.slow, pytest.mark.local_paths]

PLANT = """
import sys
import traceback
from pathlib import Path

if "zraft.node" in sys.orig_argv:
    from zraft.transport.peers import PeerSockets

    def on_timer(self, now_ms, real=PeerSockets.on_timer):
        for file in Path(__file__).parent.glob("*.bug"):
            callers = [frame.name for frame in traceback.extract_stack()]
            if file.stem == "inner" and "run_inner_iteration" not in callers:
                continue
            statement = file.read_text()
            if file.stem != "always":
                file.unlink()
            exec(statement)
        real(self, now_ms)

    PeerSockets.on_timer = on_timer
"""
IN_IO = "self.inbox.close()"
IN_THE_CORE = "from zraft.core.membership import is_member; is_member(None, 1)"
IN_A_CLEAN_UP = "try: {}\nfinally: [][0]"
LEDGER = """
import zraft

COUNT = "WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c LIMIT 500000)"


class Ledger(zraft.Database):
    schema = {1: "CREATE TABLE sums (total INT)"}

    @zraft.command
    def add(self) -> int:
        self.db.execute("INSERT INTO sums VALUES (0)")
        try:
            raise AssertionError("the class handles this, so it says nothing about the node")
        except AssertionError:
            return self.db.execute(f"INSERT INTO sums {COUNT} SELECT sum(x) FROM c").lastrowid
"""


@contextmanager
def buggy_node(directory, *, has_database=False, **supervisor):
    (directory / "sitecustomize.py").write_text(PLANT)
    environ = {"PYTHONPATH": str(directory)}
    settings = {"supervisor": supervisor}
    if has_database:
        (directory / "buggy_ledger.py").write_text(LEDGER)
        settings["machine"] = {"objects": "buggy_ledger:Ledger", "directory": str(directory)}
    with live_cluster(1, environ=environ, settings=settings) as live:
        yield live


def plant(directory, statement, when="once"):
    (directory / "draft").write_text(statement)
    (directory / "draft").rename(directory / f"{when}.bug")


def after_crash(live, state, code=70):
    def look():
        row = live.cluster.table()["n1"]
        return row if row.state == state and row.last_exit else None

    row = wait_until(f"n1 is {state}", look, timeout_ms=60_000)
    assert row.last_exit.code == code
    return row


def run(live, line, exit_code=0):
    environ = {**live.environ, "ZRAFT_CLUSTER": live.cluster.name}
    done = run_in_process(shlex.split(line), environ, cwd=live.home)
    assert done.returncode == exit_code, (line, done.stderr)
    return done.stdout.decode()


def test_a_bug_in_the_io_costs_a_restart_and_stays_visible(tmp_path, crash_log):
    with buggy_node(tmp_path) as live:
        run(live, "kv put a kept")
        plant(tmp_path, IN_IO)
        pid = after_crash(live, "running").pid
        assert "not by its poller" in crash_log.read()
        assert run(live, "kv get a").strip() == "kept"

        printed = []
        follow(live.cluster, "node-bug", lambda line: printed.append(run(live, line)))
        assert "Traceback" in printed[0]
        assert live.cluster.table()["n1"].pid == pid

        run(live, "node kill n1")  # as the nemesis of `check run` may
        keep_logs(live.cluster.directory, tmp_path)
        assert node_bugs(tmp_path) == ["n1 raised an exception; see logs/n1/log.jsonl"]


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("policy", "state", "crashes"),
    [({"crash_limit": 2}, "fatal", 2), ({"restart": False}, "down", 1)],
)
def test_the_restart_policy_holds_for_such_a_bug(tmp_path, crash_log, policy, state, crashes):
    with buggy_node(tmp_path, **policy) as live:
        plant(tmp_path, "{}[1]", "always")
        after_crash(live, state)
        assert crash_log.read().count("KeyError") == crashes


@pytest.mark.thorough
@pytest.mark.parametrize("statement", ["assert False", IN_THE_CORE])
def test_doubt_about_the_state_keeps_a_node_down(tmp_path, statement):
    with buggy_node(tmp_path) as live:
        plant(tmp_path, statement)
        assert after_crash(live, "fatal").restarts == 0


@pytest.mark.thorough
@pytest.mark.parametrize(("statement", "state"), [(IN_IO, "running"), (IN_THE_CORE, "fatal")])
def test_the_next_supervisor_judges_an_exit_that_none_saw(tmp_path, crash_log, statement, state):
    with buggy_node(tmp_path) as live:
        pid = live.cluster.table()["n1"].pid
        os.kill(psutil.Process(pid).ppid(), signal.SIGKILL)
        plant(tmp_path, statement)
        wait_until("n1 ends", lambda: not living(pid) or None, timeout_ms=60_000)
        assert bool(crash_log.read()) == (state == "running")
        with suppress(ZraftError):  # it starts a supervisor, and asks for no start of the node
            live.cluster.act("resume", ["n1"])
        after_crash(live, state)


@pytest.mark.thorough
def test_a_bug_in_an_inner_turn_costs_a_restart_and_the_command_counts_once(tmp_path, crash_log):
    with buggy_node(tmp_path, has_database=True) as live:
        plant(tmp_path, "{}[1]", "inner")
        assert run(live, "call Ledger.add --timeout 40s").strip() == "2"
        after_crash(live, "running")
        assert "run_inner_iteration" in crash_log.read()


def test_a_clean_up_in_an_inner_turn_hides_no_doubt(tmp_path):
    with buggy_node(tmp_path, has_database=True) as live:
        plant(tmp_path, IN_A_CLEAN_UP.format(IN_THE_CORE), "inner")
        run(live, "call Ledger.add --timeout 5s", exit_code=7)
        assert after_crash(live, "fatal").restarts == 0


def test_an_earlier_exit_does_not_pass_for_that_of_a_failed_start(tmp_path, crash_log):
    with buggy_node(tmp_path) as live:
        (tmp_path / "sitecustomize.py").write_text(
            'import os, sys\nif "zraft.node" in sys.orig_argv: os._exit(78)'
        )
        plant(tmp_path, "{}[1]")
        after_crash(live, "fatal", code=78)
        assert "KeyError" in crash_log.read()
        directory = live.cluster.directory
        row = rows_without_supervisor(directory, read_cluster_file(directory))["n1"]
        assert row.last_exit.code == 78
