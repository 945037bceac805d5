"""Divergence detection: replicas compare their state digests at every 1,024th index.

Each node keeps the digest after each of its last few thousand entries. When it has settled a
multiple of the interval (a checkpoint), it reports that digest to its leader, and it reports the
latest one to each new leader. The leader adds its own, and decides as soon as they differ:

    a majority of voters agrees        every node that differs has diverged, even the leader
    there is no majority, and all      the largest group is right; if two are equally large, the
    answered or a second has passed    leader's is

A diverged node gets a page of digests from a correct one. It finds the first index at which its own
digest differs and stops (exit 70), because it has served a state that no other node has. A diverged
leader requests such a page itself, and stops without it if it does not arrive.

    follower                                leader
       │── StateDigest REPORT 2048, 7f… ──────▶│   equal: nothing more
       │◀── StateDigest PAGE (1, …, 2048) ─────│   different, and the majority is the leader's
       stops, and names the first index
       │◀── StateDigest ASK 2048 ──────────────│   different, and the majority is not the leader's
       │── StateDigest PAGE (1, …, 2048) ─────▶│
                                            stops, and names the first index

Messages may be lost, duplicated or delayed. A lost report is covered by the next checkpoint,
because a difference persists in the running digest. A node verifies a page against its own digests
before it stops. None of this delays a write: a healthy cluster sends one message of 60 bytes per
node for every 1,024 entries.

`DigestChecker` has no clock and no socket. The replica writes the history, and `compare_states`
sends what `flush` returns.
"""

from collections.abc import Callable, Sequence
from typing import NamedTuple

from zraft.advice import suggest
from zraft.core.messages import DigestPurpose, StateDigest
from zraft.core.model import NOBODY, Configuration, MemberId, Reason
from zraft.core.quorum import holds_quorum
from zraft.core.raft import Raft
from zraft.core.state import FAR_MS
from zraft.errors import DivergedError
from zraft.events.spec import EventReporter
from zraft.machine.digests import DigestHistory
from zraft.protocol.node import DIVERGENCE_CAUSES
from zraft.transport.base import Peers

INTERVAL = 1024
WAIT_MS = 1_000  # for reports, if no majority agrees
PAGE_WAIT_MS = 500  # for the page that a diverged leader requested
MAX_OPEN = 8  # checkpoints that a leader compares at the same time; it drops older ones


class CoreView(NamedTuple):
    """The core's term, leader and configuration at the end of an iteration."""

    term: int
    leader: MemberId
    configuration: Configuration


class _PageRequest(NamedTuple):
    """A diverged leader's pending request for a page of digests."""

    index: int  # type: ignore[assignment]  # a field, not tuple.index
    digest: int
    agree: tuple[MemberId, ...]
    until_ms: int


class DigestChecker:
    """Reports this node's digests and, while it is the leader, compares those of all members."""

    def __init__(
        self,
        me: MemberId,
        history: DigestHistory,
        report: EventReporter,
        *,
        interval: int = INTERVAL,
        on_diverged: Callable[[], None] | None = None,
    ) -> None:
        """Start before the first entry.

        Args:
            history: that of this node's replica.
            on_diverged: called before this node stops because it has lost the vote.
        """
        self.interval = interval
        self._me = me
        self._report = report
        self._history = history
        self._latest = 0  # the last checkpoint that was settled
        self._last_report = (NOBODY, 0, 0)  # leader, term and checkpoint of the last report
        self._reports: dict[int, dict[MemberId, int]] = {}
        self._since_ms: dict[int, int] = {}  # when a difference at a checkpoint was first seen
        self._changed = False
        self.next_index = interval
        """The next checkpoint."""
        self.idle_for: tuple[MemberId, int] | None = None
        """While this node leads in this term and no message arrives, `flush` has nothing to do."""
        self._page_request: _PageRequest | None = None
        self._outgoing: list[StateDigest] = []
        self.compared = 0
        """The number of checkpoints at which all nodes agreed."""
        self._on_diverged = on_diverged

    # Messages from peers

    def on_message(self, message: StateDigest, *, term: int) -> None:
        """Handle a message from a peer.

        Raises:
            DivergedError: it proves that this node's state differs from its sender's.
        """
        self.idle_for = None
        match message.purpose:
            case DigestPurpose.REPORT:
                if message.index % self.interval == 0 and message.index > 0:
                    self._reports.setdefault(message.index, {})[message.src] = message.digest
                    self._changed = True
                    while len(self._reports) > MAX_OPEN:
                        self._drop_checkpoint(min(self._reports))
            case DigestPurpose.ASK:
                digest = self._history.at(message.index)
                if digest is not None:
                    self._outgoing.append(self._page(message.src, message.index, digest, term))
            case DigestPurpose.PAGE:
                self._on_page(message)

    def _on_page(self, message: StateDigest) -> None:
        mine = self._history.at(message.index)
        if mine is None or mine == message.digest:
            return
        first, others = message.first_index, message.digests
        overlap = range(max(first, self._history.first_index), message.index + 1)
        at = next(i for i in overlap if self._history.at(i) != others[i - first])
        exact = at > overlap[0] or at == 1  # all nodes start with the same empty state
        raise self._diverged(at, message.index, exact=exact, peer=message.src)

    # The end of an iteration

    @property
    def has_diverged(self) -> bool:
        """Whether this node, as the leader, found that it has diverged. It will stop soon."""
        return self._page_request is not None

    def next_deadline_ms(self) -> int:
        """Return when `flush` has something to decide even if nothing arrives."""
        if self._page_request is not None:
            return self._page_request.until_ms
        return min(self._since_ms.values()) + WAIT_MS if self._since_ms else FAR_MS

    def flush(self, view: CoreView, *, settled_index: int, now_ms: int) -> list[StateDigest]:
        """Return what to send; compare the digests, if this node leads.

        Only settled entries count. Otherwise a replay with other code could outvote a sound node.

        Raises:
            DivergedError: this node is a diverged leader, and its page did not arrive in time.
        """
        if settled_index >= self.next_index:
            self._latest = settled_index // self.interval * self.interval
            self.next_index = self._latest + self.interval
            self._changed = True
            self._history.trim()
        if view.leader != self._me:
            if self._reports:
                self._reports.clear()
                self._since_ms.clear()
            report = (view.leader, view.term, self._latest)
            if self._latest and view.leader != NOBODY and self._last_report != report:
                self._last_report = report
                self._tell(view)
        elif self._reports and (self._changed or now_ms >= self.next_deadline_ms()):
            self._changed = False
            for index in sorted(self._reports):
                self._compare(index, view, now_ms)
        if self._page_request is not None and now_ms >= self._page_request.until_ms:
            request = self._page_request
            since = request.index - self.interval + 1
            raise self._diverged(since, request.index, exact=False, peer=request.agree[0])
        if not self._reports and self._page_request is None:
            self.idle_for = (view.leader, view.term)
        if not self._outgoing:
            return []
        outgoing, self._outgoing = self._outgoing, []
        return outgoing

    def _tell(self, view: CoreView) -> None:
        digest = self._history.at(self._latest)
        if digest is not None:
            self._outgoing.append(
                StateDigest(
                    self._me,
                    view.leader,
                    view.term,
                    DigestPurpose.REPORT,
                    self._latest,
                    digest,
                    first_index=0,
                    digests=(),
                )
            )

    def _compare(self, index: int, view: CoreView, now_ms: int) -> None:
        """Compare the digests at a checkpoint, which stays open until it is decided."""
        if index > self._latest:
            return
        mine = self._history.at(index)
        if mine is None:
            self._drop_checkpoint(index)  # too long ago
            return
        configuration = view.configuration
        members = configuration.everybody
        received = self._reports[index]
        reports = {self._me: mine, **{m: received[m] for m in members if m in received}}
        complete = all(member in reports for member in members)
        if len(set(reports.values())) == 1:
            self._since_ms.pop(index, None)  # a member that differed has restarted, or was removed
            if complete:
                self.compared += 1
                self._drop_checkpoint(index)
            return
        groups = _groups(reports)
        right = next((g for g in groups.values() if holds_quorum(g, configuration)), None)
        since_ms = self._since_ms.setdefault(index, now_ms)
        if right is None and (complete or now_ms >= since_ms + WAIT_MS):
            right = max(groups.values(), key=lambda group: (len(group), self._me in group))
        if right is None:
            return
        self._decide(index, right, groups, view, now_ms)
        self._drop_checkpoint(index)

    def _decide(
        self,
        index: int,
        right: Sequence[MemberId],
        groups: dict[int, list[MemberId]],
        view: CoreView,
        now_ms: int,
    ) -> None:
        digest = next(value for value, group in groups.items() if group is right)
        wrong = [member for group in groups.values() if group is not right for member in group]
        for member in sorted(wrong):
            self._report("digest.differed", peer=member, index=index, agree=len(right))
        if self._me not in right:
            if self._page_request is None:
                self._page_request = _PageRequest(
                    index, digest, tuple(sorted(right)), now_ms + PAGE_WAIT_MS
                )
            ask = DigestPurpose.ASK
            self._outgoing += [
                StateDigest(self._me, member, view.term, ask, index, digest, 0, ())
                for member in self._page_request.agree
            ]
            return
        self._outgoing += [self._page(member, index, digest, view.term) for member in sorted(wrong)]

    def _page(self, dst: MemberId, index: int, digest: int, term: int) -> StateDigest:
        first, page = self._history.page(index)
        return StateDigest(self._me, dst, term, DigestPurpose.PAGE, index, digest, first, page)

    def _drop_checkpoint(self, index: int) -> None:
        self._reports.pop(index, None)
        self._since_ms.pop(index, None)

    def _diverged(self, at: int, compared: int, *, exact: bool, peer: MemberId) -> DivergedError:
        self._report("digest.diverged", peer=peer, index=at, exact=exact, compared=compared)
        if self._on_diverged is not None:
            self._on_diverged()
        return diverged_error(at, compared, exact=exact)


def _groups(reports: dict[MemberId, int]) -> dict[int, list[MemberId]]:
    groups: dict[int, list[MemberId]] = {}
    for member, digest in sorted(reports.items()):
        groups.setdefault(digest, []).append(member)
    return groups


def compare_states(
    watch: DigestChecker, raft: Raft, peers: Peers, *, settled_index: int, now_ms: int
) -> None:
    """Exchange and compare digests at the end of an iteration. A diverged leader steps down.

    Raises:
        DivergedError: this node's state differs from that of the others.
    """
    st = raft.state
    if settled_index < watch.next_index and watch.idle_for == (st.leader_id, st.term):
        return  # as in most iterations
    view = CoreView(st.term, st.leader_id, st.configurations.newest)
    messages = watch.flush(view, settled_index=settled_index, now_ms=now_ms)
    if messages:
        peers.send(messages)
    if st.leadership is not None and watch.has_diverged:
        raft.step_down(now_ms=now_ms, reason=Reason.DIVERGED)


def diverged_error(index: int, compared: int, *, exact: bool) -> DivergedError:
    """Return the error with which a diverged node stops."""
    error = DivergedError(index, compared, exact=exact)
    # Not in the class: a user's command may raise it, so its own text is replicated bytes.
    error.why += "; or a class, or a file that it reads, was edited without a deploy"
    error.advice = (
        error.advice[0],  # which shows the entry
        f"look for {DIVERGENCE_CAUSES}",
        suggest(
            "cluster status", note="names the way out, which depends on the nodes that are left"
        ),
    )
    return error
