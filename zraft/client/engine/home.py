"""A client that shares the fate of one node, its *home*, as a gateway does (ADR 31).

It sends every request home, and asks the other nodes only to confirm reads. One exception spares a
follower the ReadIndex: a read with `Flag.CLIENT_CONFIRMED` may go to the leader. The answer counts
only if

- home is among the voters that confirm it, so a home that hangs or is cut off lets no read pass;
- home has applied all that the answer reflects, so no later local read can be older.

Otherwise the read is *recalled*: repeated at home, with ReadIndex.
"""

from collections.abc import Sequence

from zraft.client.engine.confirmer_choice import ConfirmerChoice
from zraft.client.engine.core import ClientCore, Frames
from zraft.client.engine.nodes import Member, NodeTable, Random
from zraft.client.engine.pending import Node, Pending, State
from zraft.client.engine.read_confirmation import ReadConfirmation, Verdict
from zraft.client.engine.timers import NEVER_MS
from zraft.protocol.client import FLAG_BITS, Code, Consistency, Flag, Reply
from zraft.protocol.voters import Voters

RECALL_MS = 50  # for the leader's answer: less than an election, which home would wait out

_OK, _UNCONFIRMED = int(Code.OK), int(Code.UNCONFIRMED)
_CLIENT_CONFIRMED = int(Flag.CLIENT_CONFIRMED)
_LINEARIZABLE, _UP = int(Consistency.LINEARIZABLE), State.UP


class HomeCore(ClientCore):
    """The request table of such a client. The first of its members is its home."""

    nodes: _HomeTable
    confirmation: _HomeConfirmation

    def __init__(self, members: Sequence[Member], *, rng: Random, cluster: bytes) -> None:
        super().__init__(members, rng=rng, cluster=cluster)
        self.nodes = _HomeTable(members, rng)
        self._home = self.nodes.home
        self._applied_index = 0  # by home's present process, at least
        self._is_quiet = False  # the log did not grow between the last two answers
        self._replace_confirmers()

    def restart(self, now_ms: int) -> None:
        """See `ClientCore.restart`."""
        super().restart(now_ms)
        self._replace_confirmers()

    def _replace_confirmers(self) -> None:
        self.confirmation = _HomeConfirmation(self.nodes, self._new_id, self.counters)
        self.confirmation.choice = _HomeChoice(self.nodes)

    def on_connected(self, key: int, now_ms: int) -> None:
        """See `ClientCore.on_connected`. Home may be a new process, which has applied less."""
        super().on_connected(key, now_ms)
        if key == self._home.key:
            self._applied_index, self._is_quiet = 0, False

    def _route_queued(self, now_ms: int) -> dict[Node, list[Pending]]:
        by_node, home, leader = super()._route_queued(now_ms), self._home, self.nodes.leader
        requests = by_node.get(home, ())
        if not (reads := [one for one in requests if one.flags & FLAG_BITS == _CLIENT_CONFIRMED]):
            return by_node
        # While the log grows, the leader is ahead of home, and each read would be recalled.
        is_worthwhile = leader is not home and self._is_quiet
        if is_worthwhile and leader is not None and self.confirmation.can_confirm(leader, now_ms):
            by_node[leader] = reads
            by_node[home] = [one for one in requests if one.flags & FLAG_BITS != _CLIENT_CONFIRMED]
            if not by_node[home]:
                del by_node[home]
            self._timers.wake_at(now_ms + RECALL_MS)
        for read in reads:
            # Its inquiry sets the flag again; a later attempt stays at home.
            read.flags &= ~_CLIENT_CONFIRMED
        return by_node

    def on_replies(self, key: int, cluster: bytes, replies: Sequence[Reply], now_ms: int) -> None:
        """See `ClientCore.on_replies`. The reply to a read that is recalled counts as late."""
        if key != self._home.key:
            node = self.nodes[key]
            for reply in replies if node.in_flight else ():
                if reply.code != _UNCONFIRMED or reply.index > self._applied_index:
                    self._recall(node, reply.request_id)
        elif replies and replies[-1].code == _OK and cluster == self.cluster:
            self._note_progress(replies[-1])
        super().on_replies(key, cluster, replies, now_ms)

    def _note_progress(self, reply: Reply) -> None:
        pending = self._home.in_flight.get(reply.request_id)
        if pending is None or pending.flags & FLAG_BITS:
            return
        if pending.is_write or reply.member_id != self._home.key:
            self._is_quiet = False  # the leader has applied that index, but perhaps not home
        elif pending.consistency == _LINEARIZABLE:
            self._is_quiet, self._applied_index = reply.index == self._applied_index, reply.index

    def _recall(self, node: Node, wire_id: int) -> None:
        if (read := node.take(wire_id)) is not None:
            self._is_quiet = False
            self._queue.append(read)
            self.counters["reads_recalled"] += 1

    def _run_timers(self, now_ms: int) -> Frames:
        # First: a read that became overdue at the leader could be answered without `_recall`.
        next_ms = NEVER_MS
        for node in self.nodes.ring:
            for read in [*node.in_flight.values()] if node is not self._home else ():
                if now_ms < read.sent_ms + RECALL_MS:
                    next_ms = min(next_ms, read.sent_ms + RECALL_MS)
                else:
                    self._recall(node, read.wire_id)
                    self.confirmation.choice.drop(node)
        frames = super()._run_timers(now_ms)
        self._timers.wake_at(next_ms)
        return frames


class _HomeTable(NodeTable):
    def __init__(self, members: Sequence[Member], rng: Random) -> None:
        super().__init__(members, rng)
        self.home = self.ring[0]

    def route(self, now_ms: int, *, spread: bool = False) -> Node | None:
        del spread
        if self.home.state is not _UP or self.home.silent:
            self.want(self.home, now_ms)
        return self.home

    def route_again(self, pending: Pending, now_ms: int) -> Node | None:
        """Return home: it may have forwarded the earlier attempt to a leader that hangs."""
        return None if self.home.holds(pending) else self.route(now_ms)

    def candidates(self, pending: Pending) -> list[Node]:
        return [] if self.home.holds(pending) else [self.home]

    @property
    def has_choice(self) -> bool:
        return False


class _HomeConfirmation(ReadConfirmation):
    _nodes: _HomeTable

    def can_confirm(self, leader: Node, now_ms: int) -> bool:
        """Return whether reads that leave for the leader now would have confirming voters."""
        return leader.state is _UP and bool(self.choice.confirmers(leader, self._voters, now_ms))

    def decide(self, now_ms: int) -> list[Verdict]:
        for inquiry in self.holding:  # in a survey, others may make a majority before home answers
            if inquiry.proven and self._nodes.home.key not in inquiry.followers[inquiry.proven]:
                inquiry.proven = None
        return super().decide(now_ms)


class _HomeChoice(ConfirmerChoice):
    _nodes: _HomeTable

    def _choose(self, leader: Node, voters: Voters) -> list[Node] | None:
        home, chosen = self._nodes.home, super()._choose(leader, voters)
        # A node that has named no process yet could testify in spite of a fault.
        if not chosen or not self._nodes.processes.get(home.key):
            return None
        if leader is home or home in chosen:
            return chosen
        own = self._surveyed.get(home)
        follows = own is not None and own.follows == self._surveyed[leader].follows
        is_fit = follows and home.key in voters.ids and home.state is _UP
        return [home, *chosen[:-1]] if is_fit else None

    def survey(self, server: Node, voters: Voters, now_ms: int) -> list[Node] | None:
        leader = self._nodes.leader
        if leader is not None and leader.key not in voters.ids:  # only it can name the voters
            voters = Voters(voters.index, voters.ids | {leader.key})
        return super().survey(server, voters, now_ms)
