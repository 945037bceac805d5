"""Which nodes a client asks to confirm its reads. A bad choice costs time, never safety.

Now and then, the question that leaves with some reads goes to all voters: a *survey*. No read waits
for it. The confirming voters are the fastest of those that followed the leader and were about as
fast as it. One that lets a read down is not asked again before it has done well in another survey.

A survey needs both some time and some reads since the last one. So a client that reads rarely keeps
its single connection and uses ReadIndex.
"""

from collections.abc import Collection, Sequence
from typing import NamedTuple

from zraft.client.engine.nodes import NodeTable
from zraft.client.engine.pending import Node, State
from zraft.protocol.client import Code, Reply
from zraft.protocol.voters import Voters

SURVEY_ROUNDS = 16  # times that reads are sent, between two surveys
FIRST_PAUSE_MS = 5  # between surveys; it doubles with each
LOSS_PAUSE_MS = 100  # after a client has run out of confirming voters
MAX_PAUSE_MS = 1000
RECONNECT_MS = 10_000  # without an answer to any survey, before a new connection
SLACK_MS = 1  # by which a confirming voter may be slower than the leader

_UP = State.UP  # faster than through the class


class _Surveyed(NamedTuple):
    """What a node answered in a survey, and how long that took."""

    round_trip_ms: int
    member_id: int
    follows: tuple[int, int]  # leader and term


class ConfirmerChoice:
    """The results of the surveys, and the confirming voters that follow from them."""

    def __init__(self, nodes: NodeTable) -> None:
        self.survey_rounds = SURVEY_ROUNDS
        self._nodes = nodes
        self._surveyed: dict[Node, _Surveyed] = {}
        self._unanswered: dict[Node, int] = {}  # in the last survey, and since when
        self._chosen: list[Node] | None = None
        self._chosen_for: Node | None = None  # the leader; None: choose again
        self._rounds = 0
        self._pause_ms = FIRST_PAUSE_MS
        self._due_ms = 0

    def confirmers(self, leader: Node, voters: Voters, now_ms: int) -> list[Node] | None:
        """Return connected nodes that make a majority with `leader`; None if there are too few."""
        for node in self._chosen or ():
            if node.state is not _UP:
                self.drop(node)
        if leader is not self._chosen_for:
            had_some = self._chosen is not None
            self._chosen, self._chosen_for = self._choose(leader, voters), leader
            if had_some and self._chosen is None:
                self._pause_ms = min(self._pause_ms, LOSS_PAUSE_MS)
                self._due_ms = min(self._due_ms, now_ms + LOSS_PAUSE_MS)
        return self._chosen

    def _choose(self, leader: Node, voters: Voters) -> list[Node] | None:
        own = self._surveyed.get(leader)
        if own is None or leader is not self._nodes.leader or own.member_id not in voters.ids:
            return None
        fit: dict[int, Node] = {}
        for node, answer in sorted(self._surveyed.items(), key=lambda item: item[1].round_trip_ms):
            is_other_voter = answer.member_id in voters.ids and answer.member_id != own.member_id
            is_near = answer.round_trip_ms <= own.round_trip_ms + SLACK_MS and node.state is _UP
            if is_other_voter and is_near and answer.follows == own.follows:
                fit.setdefault(answer.member_id, node)
        needed = len(voters.ids) // 2
        return list(fit.values())[:needed] if len(fit) >= needed else None

    def survey(self, server: Node, voters: Voters, now_ms: int) -> list[Node] | None:
        """Count a round of reads for `server`; return the nodes to ask if a survey is due.

        Voters without a connection get one for the next survey. So do bare endpoints, whose member
        ids only an answer tells.
        """
        self._rounds += 1
        if self._rounds < self.survey_rounds or now_ms < self._due_ms or len(self._nodes.ring) == 1:
            return None
        self._rounds, self._due_ms = 0, now_ms + self._pause_ms
        self._pause_ms = min(2 * self._pause_ms, MAX_PAUSE_MS)
        for node, since_ms in self._unanswered.items():
            self._surveyed.pop(node, None)  # if it is chosen now, it stays so for this round
            is_idle = node is not server and node.state is _UP and node in self._nodes.ring
            if is_idle and now_ms - since_ms >= RECONNECT_MS:
                self._nodes.on_missing_confirmer(node, now_ms)
        asked = []
        for node in self._nodes.ring:
            may_vote = node.key < 0 or node.key in voters.ids or node in (self._chosen or ())
            if node.state is _UP and (may_vote or node is server):
                asked.append(node)
            elif may_vote and node.full_until_ms <= now_ms:
                self._nodes.want(node, now_ms)
        self._unanswered = {node: self._unanswered.get(node, now_ms) for node in asked}
        self._chosen_for = None
        return asked

    def on_surveyed(self, node: Node, reply: Reply, round_trip_ms: int) -> None:
        """Record a node's answer to a survey."""
        if node.key < 0:  # questions are never forwarded
            self._nodes.learn_member(node, reply.member_id)
        self._surveyed[node] = _Surveyed(round_trip_ms, reply.member_id, (reply.leader, reply.term))
        self._unanswered.pop(node, None)
        self._chosen_for = None

    def on_refusal(self, node: Node, reply: Reply, now_ms: int) -> None:
        """Drop a node that refused the question: it is older, stopping, or has too many clients."""
        if reply.code == Code.UNAVAILABLE and reply.delay_ms:
            self._nodes.on_full(node, reply.delay_ms, now_ms)
        self.drop(node)

    def keep_only(self, confirmers: Sequence[Node], agreed: Collection[int] | None) -> None:
        """Drop the `confirmers` whose member ids are not among the ones that `agreed`."""
        for node in confirmers:
            answer = self._surveyed.get(node)
            if answer is None or answer.member_id not in (agreed or ()):
                self.drop(node)

    def drop(self, node: Node) -> None:
        """Do not choose a node again before it has answered a survey."""
        self._surveyed.pop(node, None)
        self._chosen_for = None
