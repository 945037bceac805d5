"""Checks that a member counts a response only for the request that caused it.

Responses are matched by counters, and some counters start over. A mix-up gives a wrong answer only
if a late response meets an equal counter, which random runs seldom see. These checks do not wait
for that:

    late responses   one to a request of another term or process (`zraft.testing.sim.env.origins`)
                     raises no round or match index, is no vote, and confirms no read. Before the
                     core sees it, it gets the numbers that would fit
    votes            a winner has received each vote that it counts, in this process and election
    ids              where only an id ties a response to its request, it is never used again: a read
                     id by a later process, the id of a forwarded request by the same process (the
                     connection ends with it), the id of an attempt by its client
    confirmations    a client accepts an unconfirmed answer only if a quorum has named that leader
                     and term, in reply to questions that left no earlier than the read
    renewals         although several share an entry, each result names only its own lease

A late response may count as contact, and a pre-vote may count for a later process in the same term.
Neither promises anything.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from zraft.core.messages import AppendEntriesResponse, Message, RequestVoteResponse
from zraft.core.model import MemberId, Role
from zraft.core.notices import ElectionWon
from zraft.core.state import RaftState
from zraft.machine.kv.results import decode_renew_result
from zraft.protocol.client import Code, Consistency, Reply, Request
from zraft.testing.rafttest.notation import message_text
from zraft.testing.sim.trace import Violation

if TYPE_CHECKING:
    from zraft.testing.sim.env.node import SimNode
    from zraft.testing.sim.env.origins import Origin
    from zraft.testing.sim.scene import Scene

_QUESTION, _OK, _UNCONFIRMED = int(Consistency.QUESTION), int(Code.OK), int(Code.UNCONFIRMED)


class ResponseChecks:
    """Checks the responses that nodes get, and the ids of their requests."""

    def __init__(self, scene: Scene) -> None:
        self._reach = scene.reach
        self._readers: dict[tuple[MemberId, int], int] = {}  # incarnations, by member and read id
        self._forwarded: set[tuple[MemberId, int, int]] = set()  # member, incarnation, request id
        self._voters: dict[tuple[MemberId, int, int, bool], set[MemberId]] = {}
        """Who has granted a vote, by candidate, its incarnation, term and `pre_vote`."""

    def check_late(
        self, node: SimNode, response: Message, origin: Origin, step: Callable[[Message], None]
    ) -> None:
        """Let the core `step` on a response to another term or process; it must not count."""
        state = node.raft.state
        if origin.incarnation != node.incarnation:
            self._reach("response_outlived_process")
        fitting = response
        if state.leadership is not None and isinstance(response, AppendEntriesResponse):
            fitting = _fitted(response, origin, state.term, state.leadership.round)
            if response.term == state.term:
                self._reach("old_refusal_at_leader")
        is_pre_vote = isinstance(response, RequestVoteResponse) and response.pre_vote
        term, before = state.term, _counted(state)
        step(fitting)
        gained = [fact for fact in _counted(state) if fact not in before]
        if gained and not (is_pre_vote and origin.term == term):
            raise Violation(
                f"{node.member_id}, in term {term} and process {node.incarnation}, counts a "
                f"response to its request of term {origin.term} and process {origin.incarnation}: "
                f"{gained[0]} after {message_text(fitting)}"
            )

    def on_vote(self, node: SimNode, response: RequestVoteResponse) -> None:
        """Record a response to a vote request that reaches a core."""
        if response.granted:
            election = node.member_id, node.incarnation, response.vote_term, response.pre_vote
            self._voters.setdefault(election, set()).add(response.src)

    def check_votes(self, node: SimNode, won: ElectionWon) -> None:
        """Check that a winner has received all the votes that it counts."""
        me = node.member_id
        voters = self._voters.get((me, node.incarnation, won.term, won.pre_vote), set())
        if silent := [voter for voter in won.votes if voter != me and voter not in voters]:
            raise Violation(f"{me} counts votes of {silent} for term {won.term} that it never got")

    def on_read_asked(self, node: SimNode, read_id: int) -> None:
        """Check that no earlier process used this id: its answer may still be on its way."""
        first = self._readers.setdefault((node.member_id, read_id), node.incarnation)
        if first != node.incarnation:
            raise Violation(
                f"{node.member_id} uses read id {read_id} in process {node.incarnation}: a "
                f"response to process {first} would count for it"
            )

    def on_forward(self, node: SimNode, requests: list[Request]) -> None:
        """Check that a process forwards each request under an id of its own."""
        for request in requests:
            name = node.member_id, node.incarnation, request.request_id
            if name in self._forwarded:
                raise Violation(f"{node.member_id} forwards two requests as {request.request_id}")
            self._forwarded.add(name)


def _fitted(
    response: AppendEntriesResponse, origin: Origin, term: int, round_: int
) -> AppendEntriesResponse:
    """Return a late response as bad luck would have it, for a leader in this term and round.

    The earlier term may have reached any round, which older versions echo. And a follower that
    refused the request for its term may have been in any later term.
    """
    is_refused_for_term = response.term > origin.term
    fitting_term = max(response.term, term) if is_refused_for_term else response.term
    return response._replace(term=fitting_term, round=round_)


def _counted(state: RaftState) -> list[str]:
    """Return, in words, everything that responses have established in a core."""
    facts = [f"read {read.read_id} is confirmed" for read in state.reads]
    if state.role is not Role.FOLLOWER:
        facts.append(f"it is a {state.role.value}")
    if state.attempt is not None:
        facts += [f"{peer} has voted" for peer, granted in state.attempt.votes.items() if granted]
    if (leadership := state.leadership) is not None:
        leaving = [one.progress for one in leadership.leaving.values()]
        for progress in (*leadership.progress.values(), *leaving):
            facts.append(f"{progress.peer} has acknowledged round {progress.acked_round}")
            facts.append(f"{progress.peer} has index {progress.match_index}")
    return facts


def is_renewed(lease: int, result: bytes) -> bool:
    """Return whether the renewal of one lease succeeded; its result must name no other lease."""
    expired = decode_renew_result(result).over
    if any(other != lease for other in expired):
        raise Violation(f"the renewal of lease {lease} is told that {expired} have expired")
    return not expired


class ReplyChecks:
    """Checks the ids of one client's requests, and the confirmations of its reads."""

    def __init__(self, scene: Scene) -> None:
        self._scheduler = scene.scheduler
        self._reach = scene.reach
        self._members = scene.members
        self._timeout_us = scene.plan.settings.election_max_ms * 1000
        self._sent_us: dict[tuple[MemberId, int], int] = {}  # by node and request id
        self._questions: set[int] = set()
        self._processes: dict[MemberId, int] = {}  # of each voter, in its last testimony
        self._unconfirmed: dict[int, int] = {}  # when each such read left, by request id
        self._asked_us: dict[tuple[MemberId, int], dict[MemberId, int]] = {}
        """By leader and term: the voters that named them, and when each was last asked."""

    def on_sent(self, node: MemberId, requests: list[Request]) -> None:
        """Record the requests of a frame, and check that their ids are new."""
        for request in requests:
            if (node, request.request_id) in self._sent_us:
                raise Violation(f"a client sends two requests to {node} as {request.request_id}")
            self._sent_us[node, request.request_id] = self._scheduler.now_us
            if request.consistency == _QUESTION and not request.body:  # no follow-up
                self._questions.add(request.request_id)

    def on_replies(self, node: MemberId, replies: list[Reply]) -> None:
        """Record the unconfirmed answers and the testimonies in a frame."""
        for reply in replies:
            sent_us = self._sent_us[node, reply.request_id]
            if reply.code == _UNCONFIRMED:
                self._unconfirmed[reply.request_id] = sent_us
            elif reply.code == _OK and reply.request_id in self._questions:
                asked_us = self._asked_us.setdefault((reply.leader, reply.term), {})
                asked_us[node] = max(sent_us, asked_us.get(node, 0))
                if self._processes.get(node, reply.index) != reply.index:
                    self._reach("witness_restarted")
                self._processes[node] = reply.index
                if self._scheduler.now_us - sent_us > self._timeout_us:
                    self._reach("witness_late")

    def on_accepted(self, reply: Reply) -> None:
        """Check the confirmations of a result that the client hands out, if it needs any."""
        sent_us = self._unconfirmed.pop(reply.request_id, None)
        if sent_us is None:
            return
        asked_us = self._asked_us.get((reply.member_id, reply.term), {})
        confirming = [node for node, at_us in asked_us.items() if at_us >= sent_us]
        if not self._members.is_quorum_at(reply.index, [reply.member_id, *confirming]):
            raise Violation(
                f"a client accepts a read from {reply.member_id} in term {reply.term}, whose "
                f"confirming voters are only {confirming}"
            )
