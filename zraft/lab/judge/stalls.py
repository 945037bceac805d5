"""Explains why a run has stalled: finds the first step of Raft that a node has failed to take.

A sound node may put any of these steps off. So a cause only explains a stall, and fails no run by
itself.
"""

from collections import defaultdict
from collections.abc import Collection, Iterator

from zraft.lab.judge.cluster import Cluster
from zraft.lab.judge.dialect import Append, AppendReply, VoteReply, VoteRequest
from zraft.lab.judge.elections import is_for_clients
from zraft.lab.judge.entries import prev_of
from zraft.lab.judge.faults import Fault, fault
from zraft.lab.judge.record import Message

REPEATS = 3  # fewer may be a race with a timer


class Stall:
    """The messages of some nodes that reach each other, since the judge began to wait for them."""

    def __init__(self, cluster: Cluster, among: Collection[str], began_ms: int) -> None:
        self._cluster = cluster
        self._among = sorted(among)
        self._began_ms = began_ms
        self._all = [
            one
            for one in cluster.sent
            if one.at_ms >= began_ms and one.sender in among and one.dest in among
        ]
        # What still goes on in the second half is no mere delay.
        self._late = [one for one in self._all if 2 * one.at_ms > began_ms + cluster.now_ms]

    def cause(self) -> Fault | None:
        """Return the first wrong step, in the order in which Raft's steps depend on each other."""
        terms = {append.term for _, append in _of(Append, self._late)}
        if not terms:
            return self.refused_vote() or next(self._without_leader(), None)
        return next(self._under_leader() if len(terms) == 1 else self._unrest(), None)

    # -------------------------------------------------------------------------------- elections

    def refused_vote(self) -> Fault | None:
        """Return the first vote that was due and was refused, if that happens again and again."""
        refusals = [*self._refused_votes()]
        return refusals[0] if len(refusals) >= REPEATS else None

    def _refused_votes(self) -> Iterator[Fault]:
        stood: dict[str, tuple[Message, VoteRequest]] = {}  # shows its log, and that none leads
        spent: set[tuple[str, int | None]] = set()
        for one in self._all:
            match one.raft:
                case Append():
                    stood.clear()
                case VoteRequest() as own:
                    stood[one.sender] = one, own
                case VoteReply(term, granted=True, is_named_pre_vote=False):
                    spent.add((one.sender, term))
                case VoteReply(term, granted=False) if stood.keys() >= {one.sender, one.dest}:
                    (shown, own), (request, asked) = stood[one.sender], stood[one.dest]
                    is_free = own.term < asked.term == term and (one.sender, term) not in spent
                    if is_free and _is_as_recent(asked, own):
                        evidence = shown, one.request or request, one
                        yield fault(
                            "grant-vote.refused",
                            *evidence,
                            node=one.sender,
                            candidate=one.dest,
                            term=term,
                        )
                case _:
                    pass

    def _unused_votes(self) -> Iterator[Fault]:
        elections, size = self._cluster.elections, len(self._cluster.names)
        votes: dict[tuple[str, int], dict[str, Message]] = defaultdict(dict)
        is_plain = self._has_plain_requests()
        for one, vote in _of(VoteReply, self._all):
            is_vote = is_plain and vote.granted and not vote.is_named_pre_vote
            if one.arrived and vote.term and (is_vote or elections.granted_request(one)):
                votes[one.dest, vote.term][one.sender] = one
        for (node, term), voters in votes.items():
            later = [one for one in self._all if one.raft and (one.raft.term or 0) > term]
            in_time = [
                one for one in voters.values() if later and (one.arrived or 0) < later[0].position
            ]
            if 2 * (len(in_time) + 1) > size and term not in elections.leaders:
                names = ", ".join(one.sender for one in in_time)
                yield fault(
                    "election.unused", *in_time, later[0], node=node, term=term, voters=names
                )

    def _has_plain_requests(self) -> bool:
        """Return whether nothing can mark a pre-vote. Before a first win, only that tells."""
        shapes = [request.shape for _, request in _of(VoteRequest, self._all)]
        return all(not one.fields and one.name == shapes[0].name for one in shapes)

    def _kept_terms(self) -> Iterator[Fault]:
        is_plain = self._has_plain_requests()
        for one, vote in _of(VoteReply, self._late):  # early on, it may still trust its leader
            asked = one.request.raft if one.request else None
            is_vote = is_plain and isinstance(asked, VoteRequest) and not asked.is_named_pre_vote
            if is_vote and asked and vote.term is not None and vote.term < (asked.term or 0):
                yield fault(
                    "grant-vote.kept",
                    one.request,
                    one,
                    node=one.sender,
                    term=asked.term,
                    own=vote.term,
                )

    def _without_leader(self) -> Iterator[Fault]:
        yield from self._kept_terms()
        if any(one.raft is None and not is_for_clients(one) for one in self._all):
            return  # it may be any of the messages that seem to be missing
        if len(unused := [*self._unused_votes()]) >= REPEATS:
            yield unused[0]
        asked = [one for one, _ in _of(VoteRequest, self._late) if one.arrived]
        votes = _of(VoteReply, self._late)
        grants = [one for one, vote in votes if vote.granted is not False]
        active = {one.sender for one in (*asked, *grants)}
        if idle := [node for node in self._among if node not in active]:
            yield fault("election.idle", node=idle[0])
        elif len(asked) >= REPEATS and not votes:
            yield fault("election.unanswered", asked[0], node=asked[0].dest)

    def _unrest(self) -> Iterator[Fault]:
        """Yield who lets the elections go on: leaders that fall silent, or impatient followers."""
        leaders, found = self._cluster.elections.leaders, defaultdict(list)
        heard: dict[str, list[Message]] = defaultdict(list)
        for one in self._all:
            if isinstance(one.raft, Append) and one.arrived:
                if leaders[one.raft.term] is one:
                    heard.clear()
                heard[one.dest].append(one)
            elif isinstance(one.raft, VoteRequest) and (appends := heard[one.sender]):
                first, last = appends[0], appends[-1]
                ms = one.at_ms - last.at_ms
                way = "impatient" if ms < last.at_ms - first.at_ms else "silent"
                found[way].append(
                    fault(
                        f"stable-leader.{way}",
                        first,
                        last,
                        one,
                        node=one.sender,
                        leader=last.sender,
                        ms=ms,
                    )
                )
                heard.clear()
        if len(usual := max(found.values(), key=len, default=[])) >= REPEATS:
            yield usual[0]

    # ------------------------------------------------------------------------------ replication

    def _under_leader(self) -> Iterator[Fault]:
        last, append = _of(Append, self._late)[-1]
        leader = last.sender
        replies = [pair for pair in _of(AppendReply, self._late) if pair[0].dest == leader]
        if _of(VoteRequest, self._late) or not self._cluster.logs.is_readable:
            return
        refusing = {one.sender for one, reply in replies if not reply.success}
        yield from self._uncommitted(last, append, refusing)
        for follower in self._among:
            own = [(one, reply) for one, reply in replies if one.sender == follower]
            if len(own) >= REPEATS and all(reply.success is False for _, reply in own):
                yield from self._unrepaired(own[0][0])
        if all(one.sender == leader or is_for_clients(one) for one in self._late):
            yield fault("progress.unanswered", last, node=last.dest, leader=leader)
        elif replies and not refusing:
            yield from self._unsent(last)

    def _uncommitted(self, last: Message, append: Append, refusing: set[str]) -> Iterator[Fault]:
        logs = self._cluster.logs
        for entry, known in logs.entries.known.items():
            first = known.message
            if entry.term != append.term or first.at_ms < self._began_ms:
                continue
            assert isinstance(first.raft, Append)
            acks = [
                one
                for one in logs.acknowledgements(entry, append.term)
                if one.sender not in refusing
            ]
            is_stored = 2 * (len(acks) + 1) > len(self._cluster.names) and first not in self._late
            if is_stored and append.commit is not None and append.commit == first.raft.commit:
                holders = ", ".join(one.sender for one in acks)
                yield fault(
                    "commit-advance.still",
                    first,
                    *acks,
                    last,
                    node=last.sender,
                    entry=entry,
                    holders=holders,
                )
            return

    def _unrepaired(self, refusal: Message) -> Iterator[Fault]:
        leader, follower = refusal.dest, refusal.sender
        appends = [pair for pair in _of(Append, self._late) if pair[0].dest == follower]
        prevs = {prev_of(append) for _, append in appends}
        if len(prevs) != 1 or (prev := prevs.pop()) is None:
            return
        logs, (request, append) = self._cluster.logs, appends[0]
        known = logs.entries.known
        for ack in logs.acknowledgements(prev, append.term):
            if ack.sender == follower and prev in known:
                yield fault(
                    "progress.acknowledged", ack, request, refusal, node=follower, entry=prev
                )
        is_start = prev.term <= 0 and all(prev.index < entry.index for entry in known)
        name = "progress.start" if is_start else "progress.repeated"
        yield fault(name, request, refusal, appends[-1][0], leader=leader, node=follower, prev=prev)

    def _unsent(self, last: Message) -> Iterator[Fault]:
        known = self._cluster.logs.entries.known.values()
        sent_ms = max([self._began_ms, *(one.message.at_ms + 1 for one in known)])
        for call in self._cluster.clients.calls.values():
            request = call.request
            is_open = request.type == "write" and request.dest == last.sender and not call.reply
            if is_open and sent_ms <= request.at_ms < self._late[0].at_ms:
                yield fault("requests.unsent", request, last, node=last.sender)


def _of[T](kind: type[T], messages: list[Message]) -> list[tuple[Message, T]]:
    return [(one, one.raft) for one in messages if isinstance(one.raft, kind)]


def _is_as_recent(one: VoteRequest, other: VoteRequest) -> bool:
    """Return whether a candidate's log is known to be at least as up to date as another's."""
    ends = [(request.last_term, request.last_index) for request in (one, other)]
    return None not in (*ends[0], *ends[1]) and ends[0] >= ends[1]
