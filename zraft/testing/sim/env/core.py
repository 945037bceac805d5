"""The production core with observer hooks, the simulator's only hook inside a `Server`."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from zraft.core.messages import Message, RequestVoteResponse
from zraft.core.raft import Raft
from zraft.core.ready import Ready
from zraft.testing.sim.env.origins import RESPONSE_TO

if TYPE_CHECKING:
    from zraft.testing.sim.env.node import SimNode


class ObservedRaft(Raft):
    """The production core with an observer that sees each Ready before it is handled."""

    __slots__ = ("node",)
    node: SimNode

    def step(self, message: Message, *, now_ms: int) -> None:
        """Do what `Raft.step` does; pass on the origin of a request, check that of a response."""
        node, state = self.node, self.state
        if node.outdated is not None:
            node.on_takes_part(hears_peer=True)
        if node.plan.restores:  # terms may repeat there, so a response cannot be traced
            Raft.step(self, message, now_ms=now_ms)
            return
        origin = node.origins.of_incoming(message)
        if type(message) is RequestVoteResponse:
            node.checks.responses.on_vote(node, message)
        if origin is not None and type(message) in RESPONSE_TO:
            said = len(state.messages_after_persist)
            Raft.step(self, message, now_ms=now_ms)
            node.origins.on_handled(message, origin, state.messages_after_persist[said:])
        elif origin is None or origin == (state.term, node.incarnation):
            Raft.step(self, message, now_ms=now_ms)
        else:
            step = partial(Raft.step, self, now_ms=now_ms)
            node.checks.responses.check_late(node, message, origin, step)

    def ready(self) -> Ready | None:
        """Return what `Raft.ready` returns, and check a pass that it skips."""
        if not self.has_work:
            self.check_idle()
        ready = Raft.ready(self)  # in every iteration: super() costs a call
        if ready is not None:
            self.node.on_ready(ready)
        return ready

    def read(self, *, now_ms: int) -> int | None:
        """Return what `Raft.read` returns."""
        read_id = super().read(now_ms=now_ms)
        if read_id is not None:
            self.node.checks.on_read_asked(self.node, read_id)
        return read_id

    def lease_read(self, *, now_ms: int) -> int | None:
        """Return what `Raft.lease_read` returns."""
        index = super().lease_read(now_ms=now_ms)
        if index is not None:
            self.node.checks.on_lease_read(self.node, index)
        return index
