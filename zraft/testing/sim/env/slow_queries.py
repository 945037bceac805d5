"""Lets the queries of a simulated node take time, and checks that they take turns.

slices      one iteration starts no query after two slices and the longest query
deadlines   no query runs after its caller's timeout
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING

from zraft.core.model import NOBODY
from zraft.node.server.requests.tickets import Ticket
from zraft.node.server.user_code.iteration_hooks import UserCode
from zraft.node.server.user_code.query_queue import APPLY_SLICES
from zraft.protocol.client import Code
from zraft.testing.sim.trace import Violation

if TYPE_CHECKING:
    from zraft.node.server.server import Server
    from zraft.testing.sim.env.node import SimNode
    from zraft.testing.sim.env.scheduler import Scheduler

SLACK_MS = 5  # for rounding, and for the time that the simulated reading of a clock takes


class SlowQueries:
    """Stands between one process's server and its replica."""

    def __init__(
        self, node: SimNode, server: Server, scheduler: Scheduler, reach: Callable[[str], None]
    ) -> None:
        self._scheduler = scheduler
        self._reach = reach
        self._node = node
        self._server = server
        self._iteration_us = -1  # when the present iteration began
        self._spent_us = 0  # on queries, in that iteration
        self._query = server.replica.query
        assert isinstance(server.user_code, UserCode)
        self._queue = server.user_code.query_queue
        self._next_slice = self._queue.next_slice
        self._leader = NOBODY  # when the last slice of waiting queries ran
        self._sliced_ms = 0

    def install(self) -> None:
        """Let the server's queries pass through this object."""
        self._server.replica.query = self._slow_query  # type: ignore[method-assign]
        self._queue.next_slice = self._checked_slice  # type: ignore[method-assign]

    def _slow_query(self, request: bytes) -> tuple[Code, bytes]:
        node, now_us = self._node, self._scheduler.now_us
        if self._iteration_us != now_us:
            self._iteration_us = now_us
            self._spent_us = 0
        slice_us = APPLY_SLICES * node.plan.limits.apply_slice_ms * 1000
        if self._spent_us > 2 * slice_us + node.plan.query_us and not node.is_stopping:
            raise Violation(f"{node.member_id} runs queries for {self._spent_us} us in one turn")
        cost_us = node.draws.below(node.plan.query_us)
        self._spent_us += cost_us
        node.local_us += cost_us
        return self._query(request)

    def _checked_slice(self, now_ms: int) -> Iterator[Ticket]:
        node, leader = self._node, self._server.raft.leader_id
        changed_after_ms = 0 if self._leader in {NOBODY, leader} else self._sliced_ms
        self._leader = leader
        self._sliced_ms = now_ms
        for ticket in self._next_slice(now_ms):
            late_ms = node.now_ms() - ticket.deadline_ms
            if late_ms > SLACK_MS:
                raise Violation(f"{node.member_id} runs a query {late_ms} ms after its deadline")
            self._reach("query_waited")
            if ticket.taken_ms <= changed_after_ms:
                self._reach("query_outlasted_leader")
            yield ticket
