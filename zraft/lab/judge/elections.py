"""Raft's rules for terms and votes (§5.1, §5.2), checked on the messages alone."""

from collections import defaultdict
from typing import NamedTuple

from zraft.lab.judge.dialect import (
    FOR_CLIENTS,
    Append,
    AppendReply,
    Dialect,
    VoteReply,
    VoteRequest,
)
from zraft.lab.judge.faults import Broken, fault
from zraft.lab.judge.record import Link, Message


class _Shown(NamedTuple):
    """A message that binds its sender to a term."""

    term: int
    message: Message


class _Vote(NamedTuple):
    candidate: str
    message: Message


class Elections:
    """Watches who votes and who leads. Its methods raise `Broken`."""

    def __init__(self, size: int, dialect: Dialect) -> None:
        self.leaders: dict[int, Message] = {}
        """The first append of each term."""
        self._size = size
        self._dialect = dialect
        self._terms: dict[str, list[_Shown]] = defaultdict(list)  # rising
        self._votes: dict[tuple[str, int], _Vote] = {}
        self._campaigns: dict[tuple[str, int], Message] = {}  # the last request in each term
        self._asked: dict[Link, list[Message]] = defaultdict(list)
        self._answers: dict[str, list[Message]] = defaultdict(list)  # all that may be a vote

    def on_delivered(self, message: Message) -> None:
        """Note a message between two nodes that has arrived."""
        if isinstance(message.raft, VoteRequest):
            self._asked[message.sender, message.dest].append(message)
        elif message.raft is None or isinstance(message.raft, VoteReply):
            self._answers[message.dest].append(message)

    def on_sent(self, message: Message) -> None:
        """Check a message between two nodes."""
        match message.raft:
            case VoteRequest(term=term):
                self._campaigns[message.sender, term] = message
                if self._dialect.is_real_vote(message.raft):
                    self._check_term_survived(message, term)
                    self._vote(message, term, message.sender)
            case VoteReply() if request := self.granted_request(message):
                assert isinstance(request.raft, VoteRequest)
                self._obey(message, request, request.raft.term)
                self._vote(message, request.raft.term, message.dest)
            case Append(term=term):
                self._lead(message, term)
            case AppendReply(success=True) if request := message.request:
                if isinstance(request.raft, Append):
                    self._obey(message, request, request.raft.term)
            case _:
                pass

    def granted_request(self, reply: Message) -> Message | None:
        """Return the request for a real vote that a message grants, if that is certain."""
        vote, is_real = reply.raft, self._dialect.is_real_vote
        if not isinstance(vote, VoteReply) or not vote.granted or vote.is_named_pre_vote:
            return None
        if reply.request is not None:
            return reply.request if is_real(reply.request.raft) else None
        asked = [
            (one, one.raft)
            for one in self._asked[reply.dest, reply.sender]
            if isinstance(one.raft, VoteRequest) and not one.raft.is_named_pre_vote
        ]
        if not all(is_real(request) for _, request in asked):
            return None  # it may answer a pre-vote that has no such name
        return next((one for one, request in asked if request.term == vote.term), None)

    def _show(self, message: Message, term: int) -> None:
        shown = self._terms[message.sender]
        if not shown or shown[-1].term < term:
            shown.append(_Shown(term, message))

    def _obey(self, reply: Message, request: Message, term: int) -> None:
        """Check that a node which said yes to a request had not left its term before."""
        assert request.arrived is not None
        for later, shown in reversed(self._terms[reply.sender]):
            if later <= term:
                break
            if shown.position < request.arrived:
                name = "stale-term.obeyed" if shown.life == reply.life else "persist-term.obeyed"
                node = reply.sender
                raise Broken(fault(name, shown, request, reply, node=node, term=term, later=later))
        self._show(reply, term)

    def _check_term_survived(self, request: Message, term: int) -> None:
        for later, shown in self._terms[request.sender][-1:]:
            if later > term and shown.life != request.life:
                node = request.sender
                raise Broken(
                    fault("persist-term.fell", shown, request, node=node, term=term, later=later)
                )

    def _vote(self, message: Message, term: int, candidate: str) -> None:
        first = self._votes.setdefault((message.sender, term), _Vote(candidate, message))
        if first.candidate != candidate:
            raise Broken(
                fault(
                    "one-vote.twice"
                    if first.message.life == message.life
                    else "persist-vote.twice",
                    *(first.message.request, first.message, message.request, message),
                    node=message.sender,
                    term=term,
                    first=first.candidate,
                    second=candidate,
                )
            )
        self._show(message, term)

    def _lead(self, append: Message, term: int) -> None:
        first = self.leaders.setdefault(term, append)
        if first.sender != append.sender:
            one, other = first.sender, append.sender
            raise Broken(fault("one-leader.two", first, append, term=term, one=one, other=other))
        self._show(append, term)
        campaign = self._campaigns.get((append.sender, term))
        if first is append and campaign is not None:
            assert isinstance(campaign.raft, VoteRequest)
            # After a request that is known to be real, a further one may be a pre-vote.
            if not campaign.raft.is_named_pre_vote and (append.sender, term) not in self._votes:
                self._dialect.note_winner(campaign.raft)
            self._check_elected(append, campaign, term)

    def _check_elected(self, append: Message, campaign: Message, term: int) -> None:
        answers = self._answers[append.sender]
        voters = {append.sender} | {one.sender for one in answers if _may_be_vote(one, term)}
        if 2 * len(voters) <= self._size:
            recent = [one for one in answers if (one.arrived or 0) > campaign.position][-3:]
            raise Broken(
                fault(
                    "election-majority.few",
                    *(campaign, *recent, append),
                    node=append.sender,
                    term=term,
                    voters=", ".join(sorted(voters)),
                    size=self._size,
                )
            )


def _may_be_vote(answer: Message, term: int) -> bool:
    if not isinstance(answer.raft, VoteReply):
        return not is_for_clients(answer)
    asked = answer.request.raft if answer.request is not None else None
    of_term = answer.raft.term in (term, None) if asked is None else asked.term == term
    return of_term and answer.raft.granted is not False


def is_for_clients(message: Message) -> bool:
    """Return whether a message between nodes only forwards a client's request or its answer."""
    return message.type.removesuffix("_ok") in FOR_CLIENTS
