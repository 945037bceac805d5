"""Checks that a gateway's client is served only while its node, its *home*, works (ADR 31).

Besides being linearizable, a request that succeeds keeps these rules:

    route       home has answered it, unless it is a get that may go to the leader
    life        home has sent a reply since it began, so it was not paused or dead all that time
    isolation   no linearizable read begins and ends within one injected isolation of home
    progress    home has applied what a linearizable read reflects, so no later local read is older
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from zraft.client.engine.pending import FinishedRequest
from zraft.faults.links import LinkFault
from zraft.protocol.client import Consistency, Flag, Reply
from zraft.testing.sim.trace import Violation

if TYPE_CHECKING:
    from zraft.testing.sim.checks.members import MemberChecks
    from zraft.testing.sim.env.network import Network
    from zraft.testing.sim.env.node import SimNode


class _Begun(NamedTuple):
    """A request, and the state of home when it began."""

    consistency: int
    flags: Flag
    incarnation: int
    replies_sent: int
    isolations: set[LinkFault]


class HomeChecks:
    """Compares the results of one gateway's client with the true state of its home."""

    def __init__(self, home: SimNode, network: Network, members: MemberChecks) -> None:
        self.home = home
        self._name = f"n{home.member_id}"
        self._links = network.links[home.member_id].values()
        self._members = members
        self._begun: dict[int, _Begun] = {}

    @property
    def is_home_faulty(self) -> bool:
        """Whether home is dead, paused or isolated."""
        return self.home.server is None or self.home.paused or bool(self._isolations())

    def _isolations(self) -> set[LinkFault]:
        is_cut = all(link.cuts for link in self._links)  # the final healing waits for no fault
        return set(self.home.link_faults.faults()) if is_cut else set()

    def on_submitted(self, request_id: int, consistency: int, flags: Flag) -> None:
        """Record a request that begins."""
        self._begun[request_id] = _Begun(
            consistency, flags, self.home.incarnation, self.home.replies_sent, self._isolations()
        )

    def on_finished(self, finished: FinishedRequest) -> None:
        """Check a recorded request that has ended."""
        begun, reply = self._begun.pop(finished.request_id, None), finished.outcome
        if begun is None or not isinstance(reply, Reply):
            return
        if finished.via != self._name and begun.flags != Flag.CLIENT_CONFIRMED:
            raise Violation(f"{finished.via} serves a request that must stay at {self._name}")
        if self.home.replies_sent == begun.replies_sent:
            raise Violation(f"the gateway of {self._name} serves while its node is silent")
        if begun.consistency == Consistency.LINEARIZABLE:
            self._check_read(begun, reply.index)

    def _check_read(self, begun: _Begun, index: int) -> None:
        home = self.home
        was_isolated = begun.isolations & self._isolations()
        if was_isolated and not self._members.is_quorum_at(index, [home.member_id]):
            raise Violation(f"the gateway of {self._name} reads while its node is isolated")
        if home.server is None or home.incarnation != begun.incarnation:
            return  # the process that vouched for the read may have ended
        if (applied := home.server.replica.applied.index) < index:
            raise Violation(
                f"the gateway of {self._name} reads at {index}, ahead of its node at {applied}"
            )
