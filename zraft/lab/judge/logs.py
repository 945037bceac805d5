"""Raft's rules for logs and commits (§5.3, §5.4), checked on the messages alone.

The judge cannot see a follower's log, so it keeps two bounds. The follower has at most the entries
that were delivered to it. It has at least those that it acknowledged, until it hears from a leader
of a later term. Each rule uses the bound that favours the node.
"""

from collections import Counter, defaultdict
from dataclasses import dataclass, field
from typing import NamedTuple

from zraft.lab.judge.dialect import (
    MAX_ENTRIES,
    MAX_NUMBER,
    Append,
    AppendReply,
    Dialect,
    VoteRequest,
    index_of,
)
from zraft.lab.judge.elections import Elections, is_for_clients
from zraft.lab.judge.entries import Entries, EntryId, ids_in, prev_of
from zraft.lab.judge.faults import Broken, Fault, fault
from zraft.lab.judge.record import Message


class _Claim(NamedTuple):
    """A message of some term which says that an entry is stored, or that it is committed."""

    entry: EntryId
    term: int
    message: Message


@dataclass(slots=True)
class _Follower:
    """The bounds on one node's log."""

    offered: Counter[EntryId] = field(default_factory=Counter)
    reach: dict[int, Counter[int]] = field(default_factory=lambda: defaultdict(Counter))
    """By term, the last indices of the appends that it got and has not refused."""
    by_end: dict[tuple[int, int], Message] = field(default_factory=dict)
    """By term and last index, the append that it got which reaches furthest back."""
    has: _Claim | None = None  # the last entry that it has acknowledged, or sent as a leader
    term: int = -1  # the highest of the appends that it got or sent
    election: int = -1  # the highest term in other messages; some replies only repeat the request's
    newest: Message | None = None  # the one of those that was sent last
    overtaken: set[Message] = field(default_factory=set)
    short: tuple[Message, int] | None = None  # the last that ended before `has`, and its arrival
    opaque_at: int = -1  # when it last got a message that may be a snapshot


class Logs:
    """Watches entries, acknowledgements and commits. Its methods raise `Broken`."""

    def __init__(self, names: list[str], dialect: Dialect, elections: Elections) -> None:
        self.entries = Entries()
        self.suspicion: Fault | None = None
        """A breach that a sound node can make up for. It explains a later fault."""
        self.false_claims: dict[str, Fault] = {}
        """The last thing that a node has overstated, by the rule that its believer would break."""
        self._dialect = dialect
        self._elections = elections
        self._nodes = {name: _Follower() for name in names}
        self._ends: dict[int, EntryId] = {}  # by term, the last entry that its leader has shown
        self._committed: _Claim | None = None
        self.is_readable = True
        self._least_commit = MAX_NUMBER  # stands for "nothing yet", in any numbering

    def acknowledgements(self, entry: EntryId, term: int) -> list[Message]:
        """Return the replies of a term in which followers say that they have an entry."""
        claims = [node.has for node in self._nodes.values() if node.has]
        return [
            message
            for last, of_term, message in claims
            if of_term == term and last >= entry and isinstance(message.raft, AppendReply)
        ]

    def on_delivered(self, message: Message, position: int) -> None:
        """Note a message between two nodes that has arrived."""
        node, append = self._nodes[message.dest], message.raft
        may_be_snapshot = append is None and not is_for_clients(message)
        if may_be_snapshot or (isinstance(append, Append) and append.has_snapshot):
            node.opaque_at = position
        if append is not None and not isinstance(append, Append):
            node.election = max(node.election, append.term or 0)
        if not isinstance(append, Append) or not self.is_readable:
            return
        if append.term > node.term:
            node.term, node.has = append.term, None
        if node.newest is None or node.newest.position <= message.position:
            node.newest = message
        else:
            node.overtaken.add(message)
        node.offered.update(ids_in(append))
        if (last_index := append.last_index) is not None:
            node.reach[append.term][last_index] += 1
            if node.has is not None and last_index < node.has.entry.index:
                node.short = message, position
            other = node.by_end.get((append.term, last_index))
            if other is None or len(ids_in(_append_of(other))) < len(ids_in(append)):
                node.by_end[append.term, last_index] = message

    def on_sent(self, message: Message) -> None:
        """Check a message between two nodes."""
        is_unplaced = isinstance(message.raft, Append) and message.raft.entries is None
        if is_unplaced or len(self.entries.known) > MAX_ENTRIES:
            self.is_readable = False  # from here on, the upper bounds would be too low
        if not self.is_readable:
            return
        match message.raft:
            case Append() as append:
                self._on_append(message, append)
            case AppendReply(success=True) as reply:
                self._on_accepted(message, reply)
            case AppendReply(success=False) as reply if request := message.request:
                self._on_refused(message, reply, request)
            case VoteRequest() as campaign:
                self._on_campaign(message, campaign)
            case _ if request := self._elections.granted_request(message):
                self._on_vote(message, request)
            case _:
                pass

    # ---------------------------------------------------------------------------------- leaders

    def _on_append(self, message: Message, append: Append) -> None:
        self.entries.add(message, append)
        last, end = self.entries.last_in(append), self._ends.get(append.term)
        if last is not None and (end is None or end.index < last.index):
            self._ends[append.term] = last
            self._check_complete(message, append.term, last)
            leader = self._nodes[message.sender]
            if append.term >= leader.term:
                leader.term, leader.has = append.term, _Claim(last, append.term, message)
        if append.commit is not None:
            self._least_commit = min(self._least_commit, append.commit)
            index = index_of(append.commit, self._dialect.numbering.commit)
            if index is not None and append.commit > self._least_commit:
                self._check_commit(message, append.term, index)

    def _check_complete(self, message: Message, term: int, last: EntryId) -> None:
        """Check that a leader's log agrees with what an earlier leader has committed."""
        committed = self._committed
        if committed is None or term < committed.term:
            return
        index = min(last.index, committed.entry.index)
        own, kept = self.entries.at(last, index), self.entries.at(committed.entry, index)
        if own is not None and kept is not None and own != kept:
            raise Broken(
                fault(
                    "leader-completeness.replaced",
                    *(self.entries.known[kept].message, committed.message, message),
                    node=message.sender,
                    term=term,
                    own=own,
                    entry=kept,
                )
            )

    def _check_commit(self, message: Message, term: int, index: int) -> None:
        if self._committed is not None and index <= self._committed.entry.index:
            return
        entry = self.entries.at(self._ends.get(term), index)
        if entry is None or entry.term not in self._elections.leaders:
            return
        # A leader may have committed the entry in an earlier term, and announce that only now.
        terms = [
            one for one in self._elections.leaders if one >= entry.term and self._has(one, entry)
        ]
        holders = sorted(
            name for name in self._nodes if any(self._reach(name, one) >= index for one in terms)
        )
        if len(holders) == len(self._nodes) or any(self._may_commit(one, index) for one in terms):
            self._committed = _Claim(entry, term, message)
            return
        is_majority = 2 * len(holders) > len(self._nodes)
        deliveries = [
            one
            for name in holders
            for (of_term, last_index), one in self._nodes[name].by_end.items()
            if of_term == term and last_index >= index
        ]
        raise Broken(
            fault(
                "commit-own-term.older" if is_majority else "commit-majority.announced",
                *(self.entries.known[entry].message, *deliveries[:2], message),
                node=message.sender,
                term=term,
                entry=entry,
                holders=", ".join(holders),
                size=len(self._nodes),
            )
        )

    def _has(self, term: int, entry: EntryId) -> bool:
        """Return whether the leader of a term may have had an entry."""
        return self.entries.at(self._ends.get(term), entry.index) in (entry, None)

    def _reach(self, name: str, term: int) -> int:
        """Return the highest index up to which a node may have the log of a term's leader."""
        if self._elections.leaders[term].sender == name:
            return MAX_NUMBER
        return max(+self._nodes[name].reach[term], default=-1)

    def _may_commit(self, term: int, index: int) -> bool:
        """Return whether a majority may have an entry of this term, at `index` or after it."""
        reaches = sorted((self._reach(name, term) for name in self._nodes), reverse=True)
        of_majority = reaches[len(reaches) // 2]
        entry = self.entries.at(self._ends.get(term), of_majority)
        return of_majority >= index and (entry is None or entry.term == term)

    # -------------------------------------------------------------------------------- followers

    def _on_accepted(self, message: Message, reply: AppendReply) -> None:
        node, request = self._nodes[message.sender], message.request
        match = index_of(reply.match, self._dialect.numbering.match)
        if reply.term is not None and match is not None:
            if matched := node.by_end.get((reply.term, match)):
                node.reach[reply.term][match] += 1  # it may have kept what it first refused
            request = request or matched
            self._note_excess_match(message, reply.term, match)
        if request is None or not isinstance(append := request.raft, Append):
            return
        last = self.entries.last_in(append)
        if last is None or (reply.match is not None and (match is None or match < last.index)):
            return
        self._check_consistent(message, request, append)
        before = node.has
        # A heartbeat's answer proves nothing: some leaders only want a sign of life.
        if append.entries and append.term == node.term and (before is None or before.entry < last):
            node.has = _Claim(last, append.term, message)

    def _note_excess_match(self, reply: Message, term: int, match: int) -> None:
        node = self._nodes[reply.sender]
        reach = max(+node.reach[term], default=-1)
        committed = self._committed.entry.index if self._committed else 0  # equal in all logs
        if match > max(reach, committed) and node.opaque_at < 0:
            self.false_claims["commit-majority"] = fault(
                "commit-majority.claimed",
                reply.request,
                reply,
                node=reply.sender,
                match=match,
                reach=reach,
            )

    def _check_consistent(self, reply: Message, request: Message, append: Append) -> None:
        node, prev = self._nodes[reply.sender], prev_of(append)
        if prev is None or prev not in self.entries.known or node.offered[prev] > 0:
            return
        creator = self._elections.leaders.get(prev.term)
        if creator is None or creator.sender == reply.sender or node.opaque_at >= 0:
            return
        way = "entries" if append.entries else "heartbeat"
        found = fault(f"consistency-check.{way}", request, reply, node=reply.sender, prev=prev)
        if append.entries:
            raise Broken(found)
        self.suspicion = self.suspicion or found

    def _on_refused(self, message: Message, reply: AppendReply, request: Message) -> None:
        node, append = self._nodes[message.sender], request.raft
        if not isinstance(append, Append) or append.last_index is None:
            return
        node.reach[append.term][append.last_index] -= 1
        if reply.term is not None and reply.term > append.term:
            node.offered.subtract(ids_in(append))
        claim = self._claim_before(message, request)
        # A sound node may also refuse an append that is old, or that begins before its snapshot.
        if (
            claim is not None
            and claim.term == append.term == reply.term
            and claim.term >= node.election
            and claim.entry == prev_of(append)
            and claim.entry.index >= self._reach(message.sender, append.term)
            and request not in node.overtaken
        ):
            raise Broken(self._lost(claim, "refused", request, message))

    def _on_campaign(self, message: Message, campaign: VoteRequest) -> None:
        node = self._nodes[message.sender]
        node.election = max(node.election, campaign.term)
        is_too_new = campaign.last_term is not None and campaign.last_term >= campaign.term
        if is_too_new and self.entries.known and self._dialect.is_real_vote(campaign):
            found = fault("up-to-date.claimed", message, node=message.sender, term=campaign.term)
            self.false_claims |= dict.fromkeys(("leader-completeness", "linearizability"), found)
        claim, last = self._claim_before(message, None), self._last_of(campaign)
        if claim is None or last is None or last >= claim.entry:
            return
        # A pre-vote changes no term, so it may be older than the acknowledgement.
        is_later = self._dialect.is_real_vote(campaign) and campaign.term > claim.term
        if is_later or message.life != claim.message.life:
            raise Broken(self._lost(claim, "campaign", message))

    def _on_vote(self, message: Message, request: Message) -> None:
        campaign = request.raft
        assert isinstance(campaign, VoteRequest)
        claim, last = self._claim_before(message, request), self._last_of(campaign)
        if claim is None or last is None or last >= claim.entry or claim.term >= campaign.term:
            return
        raise Broken(
            fault(
                "up-to-date.vote" if claim.message.life == message.life else "persist-log.vote",
                *(claim.message.request, claim.message, request, message),
                node=message.sender,
                candidate=message.dest,
                entry=claim.entry,
                last=last if last.index < MAX_NUMBER else f"{campaign.last_index}/{last.term}",
            )
        )

    def _claim_before(self, message: Message, request: Message | None) -> _Claim | None:
        """Return what a message's sender had when the request arrived, and must still have."""
        node = self._nodes[message.sender]
        claim = node.has
        if claim is None or node.opaque_at > claim.message.position:
            return None
        if isinstance(claim.message.raft, Append) and claim.message.life != message.life:
            return None  # a leader may send entries before it has stored them
        is_before = request is None or claim.message.position < (request.arrived or 0)
        return claim if is_before else None

    def _last_of(self, campaign: VoteRequest) -> EntryId | None:
        if campaign.last_index is None or campaign.last_term is None:
            return None
        index = index_of(campaign.last_index, self._dialect.numbering.last_index)
        return EntryId(campaign.last_term, MAX_NUMBER if index is None else index)

    def _lost(self, claim: _Claim, way: str, *proof: Message) -> Fault:
        name, evidence = claim.message.sender, [claim.message.request, claim.message, *proof]
        if claim.message.life != proof[-1].life:
            return fault(f"persist-log.{way}", *evidence, node=name, entry=claim.entry)
        short = self._nodes[name].short
        late = short[0] if short and short[1] > claim.message.position else None
        return fault(f"keep-entries.{way}", late, *evidence, node=name, entry=claim.entry)


def _append_of(message: Message) -> Append:
    assert isinstance(message.raft, Append)
    return message.raft
