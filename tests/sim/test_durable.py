"""Durable machines in the simulator, with crashes at every step of a checkpoint and a restore.

The nodes run a `Ledger` on their simulated disks, and must have the digests of a twin in memory.
`ZRAFT_TEST_SEEDS=0:1000` chooses other seeds.
"""

import errno
import os
import re
import sys
from collections import Counter
from dataclasses import replace

import pytest

from tests.support.ledger import Ledger, MemoryLedger
from zraft.core.model import EntryType
from zraft.faults import crashpoints
from zraft.machine.durable.runner import DurableRunner
from zraft.machine.replica import Replica
from zraft.node.server.user_code.databases import checkpoints
from zraft.protocol.client import Code, Consistency, Flag, Request
from zraft.storage.base import Identity
from zraft.storage.state_directories import StateDirectories
from zraft.testing.rng import RandomStream
from zraft.testing.sim.checks import user_machine
from zraft.testing.sim.env import node_parts
from zraft.testing.sim.env.disk import Stopped
from zraft.testing.sim.env.node import SimNode
from zraft.testing.sim.env.storage import CLUSTER_ID, member_directory
from zraft.testing.sim.features import OF_ANY_MACHINE
from zraft.testing.sim.plan import draw_plan
from zraft.testing.sim.runner import Simulation, run_seed
from zraft.testing.sim.trace import Violation

SEEDS = range(*map(int, (os.environ.get("ZRAFT_TEST_SEEDS") or "0:40").split(":")))
POINTS = [one for one in crashpoints.POINTS if one.startswith(("snapshot.", "install.", "state."))]
DISK_STEPS = ["create", "write", "sync", "rename", "unlink", "mkdir", "rmdir"]  # in state/
TIME_S = 2
READER = b"reader"


class Worlds:
    """Runs seeds. In each, a node may crash once at each step, besides the usual faults."""

    def __init__(self, patch):
        self.crashes, self.commands = Counter(), 0
        self._patch = patch
        self._node = None  # whose code runs
        patch.setattr(node_parts, "state_directories", self._directories)
        patch.setattr(user_machine, "_new_replica", lambda *_: Replica(MemoryLedger()))
        patch.setattr(user_machine.UserMachineChecks, "finish", lambda _: None)
        patch.setattr(crashpoints, "reach", self._maybe_crash)
        patch.setattr("zraft.testing.sim.runner.CALM_US", 0)
        # In so short a run, the late upgrade of a spare could end it under the final write.
        patch.setattr("zraft.testing.sim.env.node.SPARES_LATER_US", 0)
        patch.setattr(Simulation, "_rest", lambda *_: None)  # it is about elections
        for owner, name, around in (
            (SimNode, "start", self._start),
            (SimNode, "iterate", self._turn),
            (SimNode, "_on_disk_step", self._disk_step),
            (SimNode, "_answer", self._answer),
            (Ledger, "apply", self._apply),
            (user_machine.UserMachineChecks, "on_committed", self._committed),
        ):
            inner = getattr(owner, name)
            patch.setattr(owner, name, lambda *given, f=around, g=inner: f(g, *given))

    def run(self, seed):
        self._patch.setattr(checkpoints, "KEEP_MS", 30_000 if seed % 3 else 50)  # some expire
        plan = draw_plan(seed, nodes=3, among=OF_ANY_MACHINE)
        snapshots = plan.limits.snapshots._replace(min_log_bytes=1000 << seed % 4, size_percent=1)
        plan = replace(
            plan,
            machine="tests.support.ledger:Ledger",
            limits=plan.limits._replace(snapshots=snapshots),
            think_us=80_000,
            down_us=min(plan.down_us, 120_000),
            fault_gap_us=max(plan.fault_gap_us, 500_000),
            clients=0,
        )
        self._draws, self._totals, self._struck = RandomStream(seed, "steps"), [b"0"], Counter()
        self._simulation = Simulation(plan, time_s=TIME_S)
        return self._simulation.run().violations

    def _directories(self, node, machines):
        machines[0].files = node.disk
        owner = Identity(CLUSTER_ID, node.member_id)
        return StateDirectories(member_directory(node.member_id), owner, node.disk)

    def _strikes(self, step, chance):
        may = self._simulation.world.scheduler.now_us < TIME_S * 1e6 and not self._struck[step]
        if may and not self._node.crash_trigger.steps and self._draws.chance(chance):
            self._struck[step] += 1
            self.crashes[step] += 1
            return True
        return False

    def _maybe_crash(self, step):
        is_rare = step.startswith("install.") or step in {"state.discarded", "state.staged"}
        is_rare |= step in {"unlink", "mkdir", "rmdir"}
        chance = 0.4 if step == "install.restored" else 0.1 if is_rare else 0.01  # few get that far
        if step in POINTS + DISK_STEPS and self._strikes(step, chance):
            self._node.crash_trigger.power = self._draws.chance(0.7)
            raise Stopped

    def _disk_step(self, inner, node, step, path):
        if "state" in path.parts:
            self._maybe_crash(step)
        inner(node, step, path)

    def _apply(self, inner, *arguments):
        if self._strikes("failed read", 0.002):
            self._node.crash_trigger.error = True
            raise OSError(errno.EIO, "Input/output error")
        return inner(*arguments)

    def _turn(self, inner, node):
        self._node = node
        inner(node)

    def _start(self, inner, node):
        """Send a stale read, which arrives during the replay."""
        self._turn(inner, node)
        if node.server is not None:
            node.on_requests(READER, [Request(1, 0, 0, 0, 900, Consistency.STALE, Flag.NONE, b"")])

    def _committed(self, inner, checks, index, entry):
        inner(checks, index, entry)
        self.commands += entry.type == EntryType.COMMAND
        self._totals.append(checks._twin.query(b"")[1])

    def _answer(self, inner, node, client, replies):
        if client != READER:
            inner(node, client, replies)
            return
        (reply,) = replies
        if reply.code in {Code.OK, Code.INVALID} and reply.body != self._totals[reply.index]:
            raise Violation(f"a stale read at {reply.index} saw {reply.body}")


@pytest.mark.thorough
@pytest.mark.timeout(900 + len(SEEDS))
def test_crashes_at_every_step_leave_the_digests_of_a_twin_in_memory(monkeypatch):
    worlds = Worlds(monkeypatch)
    assert {seed: found for seed in SEEDS if (found := worlds.run(seed))} == {}
    sys.stderr.write(f"{worlds.commands} commands; crashes: {dict(worlds.crashes)}\n")
    missed = {*POINTS, *DISK_STEPS} - worlds.crashes.keys()
    assert len(missed) <= (0 if len(SEEDS) >= 100 else 5), missed


def cut_the_log_before_the_sync(patch):
    patch.setattr(DurableRunner, "_sync", lambda runner, _: runner.commit() or ())
    patch.setattr(Ledger, "forget", lambda *_: None)  # its rewrite would sync a moment later


def write_the_note_outside_the_commit(patch):
    def commit(ledger, index, note):
        if ledger.commits:
            last_index, _, last_note = ledger.commits[-1]
            ledger.append([last_index, ledger.total, last_note])
        ledger.append([index, ledger.total, note])

    patch.setattr(Ledger, "commit", commit)


def make_an_io_error_a_result(patch):
    patch.setattr(DurableRunner, "_on_raised", lambda *_: None)


def answer_queries_during_the_replay(patch):
    patch.setattr(Replica, "awaits_files", lambda *_: False)
    patch.setattr(DurableRunner, "query", lambda runner, *rest: runner._machine.query(*rest))


def accept_stale_files(patch):
    """The missing sync makes them stale."""
    cut_the_log_before_the_sync(patch)
    patch.setattr(DurableRunner, "_has_record", lambda *_: True)


@pytest.mark.ci_cases(1)
@pytest.mark.slow
@pytest.mark.parametrize(
    ("plant", "words"),
    [
        (cut_the_log_before_the_sync, "the last checkpoint relies on"),
        (write_the_note_outside_the_commit, "not the one that was committed"),
        (make_an_io_error_a_result, "(?i)diverge"),
        (answer_queries_during_the_replay, "a stale read"),
        (accept_stale_files, "(?i)diverge|a stale read"),
    ],
)
def test_a_planted_bug_is_caught(monkeypatch, plant, words):
    plant(monkeypatch)
    found = next(filter(None, map(Worlds(monkeypatch).run, range(100))), ["nothing"])
    assert re.search(words, found[0])


@pytest.mark.thorough
@pytest.mark.parametrize("place", ["machine", "objects"])
def test_a_users_database_is_simulated_on_real_files(place):
    outcome = run_seed(2, time_s=2, nodes=3, world="snapshots", **{place: "examples.orders:Orders"})
    assert (outcome.violations, outcome.statuses["ok"] > 30) == ([], True)
