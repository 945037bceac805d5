"""The checks for runs in which a member uses a restored disk, where Raft's invariants fail.

There may then be several histories, so there is no one committed log to compare with. These checks
follow each member's whole log instead, also through its snapshots:

    no silent loss   no append or snapshot replaces an entry that the member has recorded as
                     committed, or that its process knows to be
    no false alarm   a member stops for a contradiction only if a leader really lacks such an entry,
                     and as rolled back only if it was restored or has lost a committed entry
    no other loss    a leader lacks a committed entry, or a term has two leaders, only after a
                     restored member took part while none in reach knew better (`Rollbacks`)

So a write is destroyed only if every member that had recorded its commit was itself restored. The
runbook lists one exception: a term that was led twice, whose entries look alike.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import cached_property
from typing import TYPE_CHECKING, NamedTuple

from zraft.core.messages import Message
from zraft.core.model import MemberId
from zraft.core.notices import ElectionWon, Notice
from zraft.core.ready import Ready
from zraft.errors import ContradictedError, DivergedError, OutdatedDataError
from zraft.storage.watermarks import WatermarkFile
from zraft.testing.sim.checks.invariants import Invariants
from zraft.testing.sim.env.storage import member_directory
from zraft.testing.sim.trace import Violation

if TYPE_CHECKING:
    from zraft.testing.sim.env.node import SimNode


class _Entry(NamedTuple):
    position: int
    term: int
    payload: bytes


type _Log = list[_Entry]
"""From index 1 on, with what snapshots have replaced. Never changed in place."""


class _Facts:
    """What has happened in one world."""

    def __init__(self) -> None:
        self.logs: dict[MemberId, _Log] = {}
        self.bound: dict[MemberId, int] = {}  # up to here, its log must stay
        self.removed: dict[MemberId, set[_Entry]] = {}
        self.committed: dict[_Entry, int] = {}  # and the term in which that was first known
        self.snapshots: dict[tuple[int, int, int, int], _Log] = {}
        self.elected: dict[int, _Log] = {}  # by term: the log of its first leader, at the election
        self.restored: set[MemberId] = set()
        self.is_unnoticed = False
        self.is_forked = False
        self.led_twice: set[int] = set()  # terms


class Histories(Invariants):
    """Replaces the checks of `Invariants` in a world whose restored members go on."""

    @cached_property
    def facts(self) -> _Facts:
        """What these checks have seen."""
        return _Facts()

    def on_start(self, node: SimNode) -> None:
        """Check that the log still has what the member has recorded as committed."""
        facts, me, meta = self.facts, node.member_id, node.raft.snapshot
        log = []
        if meta is not None:
            log = facts.snapshots[meta.index, meta.term, meta.log_time_ms, meta.digest]
        shadow, start = node.outdated or node.shadow, len(log)
        log = log + _entries(start + 1, shadow.terms[start:], shadow.payloads[start:])
        marks = WatermarkFile(member_directory(me), files=node.disk).load()
        recorded = next((mark.index for mark in marks if mark.member == me), 0)
        if node.outdated is not None:
            facts.restored.add(me)
            facts.logs[me], recorded = log, recorded if recorded <= len(log) else 0
        elif recorded > facts.bound.get(me, 0) and me not in facts.restored:
            raise Violation(f"{me} has recorded {recorded}, and never knew it to be committed")
        facts.bound[me] = min(recorded, len(log)) if me in facts.restored else recorded
        self._replace(me, log, is_snapshot=meta is not None)
        self.on_iteration(node)

    def on_ready(self, node: SimNode, ready: Ready) -> None:
        """Follow the changes of a log."""
        facts, me = self.facts, node.member_id
        if (meta := ready.restore) is not None:
            log = facts.snapshots[meta.index, meta.term, meta.log_time_ms, meta.digest]
            self._replace(me, log, is_snapshot=True)
        if ready.entries is not None:
            kept = facts.logs[me][: ready.entries.first_index - 1]
            self._replace(me, kept + _entries(*ready.entries), is_snapshot=False)
        self._note_commits(node)

    def _replace(self, me: MemberId, new: _Log, *, is_snapshot: bool) -> None:
        facts = self.facts
        old, bound = facts.logs.get(me, []), facts.bound[me]
        facts.logs[me] = new
        if new[: len(old)] == old:
            return
        facts.removed.setdefault(me, set()).update({*old} - {*new})
        lost = [entry for entry in old[:bound] if _lacks(new, entry)]
        if lost and is_snapshot and lost[0].term in facts.led_twice:
            self._reach("excused_by_two_leaders")
        elif lost:
            how = "a snapshot" if is_snapshot else "an append"
            raise Violation(
                f"{me} lets {how} replace its entries up to {bound}, which are committed"
            )

    def _note_commits(self, node: SimNode) -> None:
        facts, me, st = self.facts, node.member_id, node.raft.state
        for entry in facts.logs[me][facts.bound[me] : st.commit_index]:
            facts.committed.setdefault(entry, st.term)
            facts.bound[me] = entry.position
            if any(term > st.term and _lacks(log, entry) for term, log in facts.elected.items()):
                self._on_fork(f"{me} commits {entry.position}, which a later leader lacks")

    def on_send(self, node: SimNode, messages: Sequence[Message]) -> None:
        """Check nothing: a restored member breaks its promises."""

    def on_iteration(self, node: SimNode) -> None:
        """Note what a node has committed."""
        st = node.raft.state
        self._note_commits(node)
        self._trace.state(
            self._scheduler.now_us, st.me, st.term, st.log.last_index, st.commit_index
        )

    def on_report(self, node: SimNode, event: str) -> None:
        """Remember which log a snapshot stands for."""
        if event == "snapshot.begun":
            assert node.server is not None
            last, digest = node.server.replica.applied, node.server.replica.digest()
            name = last.index, last.term, last.log_time_ms, digest
            self.facts.snapshots[name] = self.facts.logs[node.member_id][: last.index]

    def on_notice(self, node: SimNode, notice: Notice) -> None:
        """Check that a new leader has what was committed in earlier terms."""
        if not isinstance(notice, ElectionWon) or notice.pre_vote:
            return
        facts, me, term = self.facts, node.member_id, notice.term
        if term in facts.elected:
            facts.led_twice.add(term)
            self._reach("term_led_twice")
            self._on_fork(f"term {term} has two leaders")
        log = facts.elected.setdefault(term, facts.logs[me])
        if any(known < term and _lacks(log, one) for one, known in facts.committed.items()):
            self._on_fork(f"{me} leads term {term} without all that is committed")

    def _on_fork(self, what: str) -> None:
        if not self.facts.is_unnoticed:
            raise Violation(f"{what}, although no restored member has taken part")
        if not self.facts.is_forked:
            self._reach("history_forked")
        self.facts.is_forked = True

    def on_stopped(self, node: SimNode, error: Exception) -> None:
        """Check that a node had a reason to stop for good."""
        facts, me = self.facts, node.member_id
        if isinstance(error, OutdatedDataError):
            has_lost = any(entry in facts.committed for entry in facts.removed.get(me, ()))
            is_due = has_lost or me in facts.restored
        elif isinstance(error, ContradictedError):
            self._note_commits(node)
            is_due = any(
                term >= node.raft.term and entry.term != term and _lacks(log, entry)
                for term, log in facts.elected.items()
                for entry in facts.logs[me][: facts.bound[me]]
            )
            self._reach("leader_contradicted")
        else:
            is_due = False
        if not (is_due or (facts.led_twice and _follows_from_two_leaders(error))):
            raise Violation(f"{me} is sound, and was stopped: {error!r}") from error
        if not is_due:
            self._reach("excused_by_two_leaders")


def _follows_from_two_leaders(error: Exception) -> bool:
    """Return whether a term that was led twice explains an error."""
    if isinstance(error, AssertionError):
        return str(error).startswith("two leaders in term")
    return isinstance(error, ContradictedError | DivergedError | OutdatedDataError)


def _entries(first_index: int, terms: Sequence[int], payloads: Sequence[bytes]) -> _Log:
    pairs = zip(terms, payloads, strict=True)
    return [_Entry(position, *pair) for position, pair in enumerate(pairs, first_index)]


def _lacks(log: _Log, entry: _Entry) -> bool:
    return log[entry.position - 1 : entry.position] != [entry]
