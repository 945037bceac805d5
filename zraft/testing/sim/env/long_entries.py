"""Entries that take time, in the middle of which a simulated node takes inner iterations.

The production code is on the stack for as long as such an entry runs. So the first inner iteration
runs the scheduler itself, until the entry is due to end. All further iterations of that node are
inner ones, and anything may happen to it meanwhile. If another node begins a long entry, that one
nests, and has to end first. This only makes the earlier entry longer.

An entry is long on all nodes or on none, but each process draws its own length.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from zraft import Replicated, command
from zraft.machine.inner_iterations import inner_iterations
from zraft.node.server.user_code.iteration_hooks import UserCode
from zraft.testing.sim.trace import Violation

if TYPE_CHECKING:
    from zraft.testing.sim.env.node import SimNode
    from zraft.testing.sim.scene import Scene

GAP_CHANCE = 0.02
"""The probability that an inner iteration starts late, as after a sort in SQLite."""
MAX_GAP_US = 400_000


def take_time() -> None:
    """Let the running command take as long as its world says. Call this between two statements."""
    if inner_iterations.host is not None:
        inner_iterations.host.due_ns = 0
        inner_iterations.offer()


class Chores(Replicated):
    """A class beside the store, whose only command may take long."""

    done: int = 0

    @command
    def work(self) -> int:
        """Count the call."""
        take_time()
        self.done += 1
        return self.done


class ProcessEnded(BaseException):
    """Unwinds the iteration of a process that has ended in the middle of an entry."""


class LongEntries:
    """The long entries of all nodes of a world."""

    def __init__(self, scene: Scene) -> None:
        self.is_active = True
        """Whether entries may still begin to take long."""
        self._scene = scene
        self._scheduler = scene.scheduler
        self._draws = scene.draws("long entries")
        self._running: list[tuple[SimNode, int]] = []  # with the earliest end; the innermost last
        self._has_ended = False  # the innermost one
        self._scheduled: set[SimNode] = set()
        self._allowed: SimNode | None = None

    def lets_iteration_run(self, node: SimNode) -> bool:
        """Return whether a node may run an iteration now. If not, it will have another chance.

        An iteration gets an event of its own, or the world would go on in the middle of a fault's
        steps.
        """
        if self._allowed is not node:
            if node not in self._scheduled:
                self._scheduled.add(node)
                self._scheduler.after(0, self._on_own_event, node)
            return False
        self._allowed = None
        if node.is_mid_call and not node.is_stalled:
            innermost, end_us = self._running[-1]
            self._has_ended = innermost is node and self._scheduler.now_us >= end_us
        return not self._has_ended

    def _on_own_event(self, node: SimNode) -> None:
        self._scheduled.discard(node)
        self._allowed = node
        node.maybe_iteration()
        self._allowed = None

    def pause_us(self, node: SimNode) -> int:
        """Return for how long an entry works between two inner iterations."""
        if self._draws.chance(GAP_CHANCE):
            return self._draws.below(MAX_GAP_US)
        return node.inner_iteration_us

    def spend(self, node: SimNode) -> None:
        """Run the world until the entry of a node ends; ProcessEnded if its process ends first."""
        server, plan = node.server, self._scene.plan
        assert server is not None
        index = server.applied_index + 1
        is_long = self._scene.draws(f"entry {index}").chance(plan.long_entries)
        is_overdue = any(end_us < self._scheduler.now_us for _, end_us in self._running)
        assert isinstance(server.user_code, UserCode)
        is_entry = server.user_code.inner_iterations.calls.is_entry
        if not (is_long and self.is_active and is_entry) or is_overdue:
            return
        term, is_leader = node.raft.term, node.raft.state.leadership is not None
        self._running.append((node, node.local_us + self._draws.below(plan.long_entry_us)))
        self._scene.note(f"long {node.member_id} {index}")
        node.wait_for_inner_iteration()
        try:
            while node.server is server and not self._has_ended:
                self._scheduler.run_next()
        finally:
            self._running.pop()
            self._has_ended = False
        if node.server is not server:
            self._scene.reach("long_entry_cut_short")
            raise ProcessEnded
        if server.applied_index + 1 != index:
            raise Violation(f"{node.member_id} has applied entries in the middle of entry {index}")
        if node.raft.state.leadership is not None:
            is_kept = is_leader and node.raft.term == term
            self._scene.reach("led_through_long_entry" if is_kept else "elected_in_long_entry")
