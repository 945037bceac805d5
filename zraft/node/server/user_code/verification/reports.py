"""Exchanges builds and digests with the other members.

A `DigestReport` is the sender's whole position, so only the newest one counts, and any may be lost.
A leader sends one with each proposal and claim, and a follower with each vote (`votes`). Besides, a
node reports when it is asked, and when its term, its need of a repair or a build is news.
"""

from collections.abc import Callable, Container, Sequence
from dataclasses import dataclass
from typing import NamedTuple

import msgspec

from zraft.core.messages import AppendEntries, DigestReport, Message, NeededVersions
from zraft.core.model import NOBODY, EntryId, MemberId
from zraft.core.records import new_record
from zraft.core.state import RaftState
from zraft.machine.build import Build
from zraft.machine.digests import DigestHistory
from zraft.storage.settled import VerifiedDigest
from zraft.transport.base import Peers

WINDOW = 512
"""How many entries a node applies before it waits for digests, and half the most in one report."""

SILENT_MS = 2_500
"""A node that waits asks its peers all the time, so one that is silent for this long is gone."""

RECENT_MS = 500
"""An older report does not show what its sender computes now."""

WAIT_POLLS = 20
"""A second. Waits are counted in questions to the peers, so that a stall does not use them up."""

MAX_PARTS_BYTES = 256 << 10  # a larger build is compared as any other, but not described


class Claim(NamedTuple):
    """The digest that a member has settled after an entry."""

    index: int  # type: ignore[assignment]  # a field, not tuple.index
    digest: int


class Position(NamedTuple):
    """What a node tells all of its peers: see `DigestReport`."""

    loses_ties: bool
    claim: Claim
    settled_index: int
    last_index: int  # of the digests that it may show
    vote: VerifiedDigest
    promisers: Container[MemberId]


@dataclass(slots=True)
class Peer:
    """The newest report of another member."""

    report: DigestReport
    received_ms: int
    parts: bytes  # of its build, which only its first reports describe

    @property
    def build(self) -> Build | None:
        """Its build, if it has described that."""
        try:
            return Build(msgspec.msgpack.decode(self.parts, type=dict[str, str]))
        except msgspec.DecodeError:
            return None


class Reports:
    """Keeps the peers' newest reports, and sends this node's."""

    def __init__(
        self, st: RaftState, peers: Peers, history: DigestHistory, build: Build, incarnation: int
    ) -> None:
        self.by_member: dict[MemberId, Peer] = {}
        self.has_news = True
        """Whether `send` may have something to do."""
        self.fingerprint = build.fingerprint
        self.start_id = EntryId(st.log.last_index, st.log.last_term)
        """The end of the log when this process began."""
        self.needed_versions: Callable[[], NeededVersions] = tuple
        """Gives that field of a report, which only `CodeAhead` reads."""
        self._st = st
        self._incarnation = incarnation
        self._peers = peers
        self._history = history
        parts = msgspec.msgpack.encode(build.parts)
        self._parts = parts if len(parts) <= MAX_PARTS_BYTES else b""
        self._number = 0
        self._sees_other_build = False
        self._standings: dict[MemberId, object] = {}  # what each member was last told,
        self._results: dict[MemberId, object] = {}  # about this node and about results
        self._due: set[MemberId] = set()  # get a report with the next `send`
        self._askers: set[MemberId] = set()  # those of them that have asked for it
        self._asked: set[MemberId] = set()  # and those that it asks in turn

    @property
    def members(self) -> Sequence[MemberId]:
        """The other members, and a leader that this node's configuration does not name yet."""
        st = self._st
        is_known = st.leader_id in (NOBODY, st.me) or st.leader_id in st.peers
        return st.peers if is_known else (*st.peers, st.leader_id)

    # What the peers have said

    def take(self, report: DigestReport, now_ms: int) -> None:
        """Keep a report, unless a later one has overtaken it."""
        member, peer = report.src, self.by_member.get(report.src)
        if peer is None or report.src_incarnation > peer.report.src_incarnation:
            self.by_member[member] = Peer(report, now_ms, report.parts)
            self.review()
        elif (report.src_incarnation, report.number) > (
            peer.report.src_incarnation,
            peer.report.number,
        ):
            peer.report, peer.received_ms = report, now_ms
            peer.parts = report.parts or peer.parts
        if report.asks:
            self._askers.add(member)
            self._due.add(member)
            self.has_news = True

    def current(self, member: MemberId) -> DigestReport | None:
        """Return a member's report, unless a later process of it has been heard since."""
        peer = self.by_member.get(member)
        if peer is None or peer.report.src_incarnation < self._peers.incarnation(member):
            return None
        return peer.report

    def of_leader(self) -> DigestReport | None:
        """Return the report that this node's leader has sent in its term."""
        peer = self.by_member.get(self._st.leader_id)
        return peer.report if peer is not None and peer.report.term == self._st.term else None

    def recent(self, now_ms: int, age_ms: int = RECENT_MS) -> dict[MemberId, DigestReport]:
        """Return the reports of the members that are known to run."""
        peers = self.by_member.items()
        return {m: peer.report for m, peer in peers if now_ms - peer.received_ms < age_ms}

    def build_of(self, member: MemberId) -> int | None:
        """Return the fingerprint of the build of a member's newest process, if it is known."""
        if member == self._st.me:
            return self.fingerprint
        report = self.current(member)
        return None if report is None else report.build

    def has_answered(self, member: MemberId) -> bool:
        """Return whether a member's present process knows this one's build."""
        report = self.current(member)
        return report is not None and report.dst_incarnation == self._incarnation

    def may_differ(self) -> bool:
        """Return whether a member may run another build, as far as this node or a peer can tell.

        A member that was never heard does not count: it checks its own digests when it starts.
        """
        for member in self.members:
            report = self.current(member)
            if report is None:
                if self._peers.incarnation(member):
                    return True
            elif report.build != self.fingerprint or report.sees_other_build:
                return True
        return False

    def forget_strangers(self, now_ms: int) -> None:
        """Drop the reports of former members. One that still reports may be a future member."""
        for member, peer in [*self.by_member.items()]:
            if member not in self.members and now_ms - peer.received_ms >= SILENT_MS:
                del self.by_member[member]
                self._standings.pop(member, None)
                self._results.pop(member, None)

    # What this node says

    def review(self) -> None:
        """Find the members that have to hear of something other than a result."""
        st, members = self._st, self.members
        builds = {peer.report.build for one, peer in self.by_member.items() if one in members}
        self._sees_other_build = not builds <= {self.fingerprint}
        for member in {*members, *self.by_member}:
            peer = self.by_member.get(member)
            heard = peer and peer.report.src_incarnation
            standing = heard, self._sees_other_build, st.durable.term, st.wanted_snapshot_index
            if self._standings.get(member) != standing:
                self._standings[member] = standing
                self._due.add(member)
        self.has_news = True

    def ask(self, *, everybody: bool) -> None:
        """Ask with the next `send`, at least the members that do not know this process."""
        self._asked = {one for one in self.members if everybody or not self.has_answered(one)}
        self._due |= self._asked
        self.has_news = True

    def send(self, position: Position, notifications: list[Message]) -> None:
        """Report to the members that need it, and take their commit notifications along."""
        st, due, told, leadership = self._st, self._due, self._results, self._st.leadership
        self.has_news = False
        results: object = position.vote
        if leadership is not None:
            has_proposal = position.last_index > position.settled_index
            results = position.claim, has_proposal and position.last_index
            for member, progress in leadership.progress.items():
                if told.get(member) == results or member not in self.by_member:
                    continue
                # In a burst, a claim waits for the next commit.
                has_commit = has_proposal or st.commit_index > st.applied_index
                has_use = has_commit or st.now_ms < progress.clients_until_ms
                if leadership.burst.is_deferring and (progress.is_deferred or not has_use):
                    self.has_news = True
                else:
                    due.add(member)
        elif told.get(st.leader_id) != results and st.leader_id != NOBODY:
            due.add(st.leader_id)
        if due:
            self._peers.send([self._report(one, position, notifications) for one in sorted(due)])
            told.update(dict.fromkeys(due, results))
            due.clear()
            self._askers.clear()
            self._asked.clear()

    def _report(
        self, member: MemberId, position: Position, notifications: list[Message]
    ) -> DigestReport:
        st, history, peer = self._st, self._history, self.by_member.get(member)
        loses_ties, claim, settled_index, last, vote, promisers = position
        first = settled_index + 1
        if peer is not None and member in self._askers and peer.report.digests:
            # It waits, so it gets the digests around its own, even if they are settled here.
            first = peer.report.first_index
            last = min(last, peer.report.applied_index + WINDOW)
        offset = history.first_index
        first = max(first, last - 2 * WINDOW, offset)
        knows_me = peer is not None and peer.report.dst_incarnation == self._incarnation
        self._number += 1
        fields = (
            st.me,
            member,
            st.durable.term,
            self._incarnation,
            self._number,
            0 if peer is None else peer.report.src_incarnation,
            member in self._asked,
            self.fingerprint,
            True,
            loses_ties,
            self._sees_other_build,
            *claim,
            settled_index,
            offset + len(history.values) - 1,
            first,
            history.values[first - offset : last - offset + 1].tolist() if first <= last else (),
            b"" if knows_me else self._parts,
            True,
            st.wanted_snapshot_index,
            *self.start_id,
            self.needed_versions(),
            vote.index,
            vote.digest,
            last if member in promisers and last == position.last_index else 0,
            False,
            _take_commit(notifications, member, st.durable.term) if peer is not None else (),
        )
        return new_record(DigestReport, fields)


def _take_commit(notifications: list[Message], member: MemberId, term: int) -> tuple[int, ...]:
    """Remove a member's commit notification, which would wake it once more; return its fields."""
    for one in notifications:
        if type(one) is AppendEntries and one.dst == member and one.term == term:
            notifications.remove(one)
            return one.prev_log_index, one.prev_log_term, one.leader_commit, one.round
    return ()


def answer_while_loading(
    question: DigestReport, incarnation: int, build: Build, verified: VerifiedDigest
) -> DigestReport:
    """Return the report of a node that has applied nothing yet, and has only a verified digest."""
    return DigestReport(
        question.dst,
        question.src,
        term=0,
        src_incarnation=incarnation,
        number=0,
        dst_incarnation=question.src_incarnation,
        asks=False,
        build=build.fingerprint,
        is_checking=True,
        has_new_build=False,
        sees_other_build=False,
        claim_index=verified.index,
        claim_digest=verified.digest,
        settled_index=0,
        applied_index=0,
        first_index=0,
        digests=(),
        parts=b"",
        settles_alone=False,
    )


def digest_at(report: DigestReport, index: int) -> int | None:
    """Return the sender's digest after an entry, if its report has that."""
    position = index - report.first_index
    return report.digests[position] if 0 <= position < len(report.digests) else None


def compare(report: DigestReport, history: DigestHistory) -> tuple[int, int]:
    """Return the last entry with equal digests, and the first with different ones; 0 for none.

    A running digest covers all entries before it. So one equal digest confirms everything up to its
    index, and after one that differs, all later ones differ too.
    """
    first = max(report.first_index, history.first_index)
    last = min(report.first_index + len(report.digests) - 1, history.last_index)
    if first > last:
        return 0, 0
    if report.digests[last - report.first_index] == history.at(last):
        return last, 0
    other = next(at for at in range(first, last + 1) if digest_at(report, at) != history.at(at))
    return (other - 1 if other > first else 0), other
