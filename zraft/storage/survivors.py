"""Disaster recovery: compare the logs of surviving members, and bound what may be lost.

Raft commits an entry once a majority has it, but does not record that on disk. So it is unknown
what only the lost members held, but the survivors' logs can be ordered:

- **The best log** is the one that would win an election among the survivors: by last term, then by
  last index (Raft §5.4.1). It holds every entry that any survivor's log proves to be committed.
- If the missing voters cannot form a majority of their own, every committed entry is on a survivor,
  and the best log holds them all. The leader of its last term was elected by a majority, so it had
  everything committed before (Leader Completeness), and logs that agree in their last entry agree
  before it (Log Matching). No acknowledged write is lost.
- If they can, they may have committed entries after the end of the best log by themselves. Their
  number cannot be determined. If the best log ends during a change of the voters, a majority of
  either set is enough: the old one may never have got the change, and the new one may have
  completed it.
- Entries that only the best log holds may never have been committed. A cluster created from it
  commits them. That loses nothing; their clients were told that the outcome is unknown.

A damaged log is used up to the damage. What came after it may have been committed too. So it does
not count towards a majority, and neither does one that has less than another survivor's watermark
says it had: images of several hosts that were taken moments apart are like that.

All of this holds only while disks keep what they synced. A majority that was put back to images can
elect a leader and commit other entries than it did before. Then there are two histories, each with
acknowledged writes, and the higher term does not make one of them better: see `rivals`.
Even a term may have been led twice, so logs are compared by their payloads too.
"""

import operator
from collections.abc import Callable, Iterator, Sequence
from itertools import compress, islice
from typing import NamedTuple

from zraft.core.messages import TermStart, Watermark
from zraft.core.model import NOBODY, Configuration, EntryId, MemberId, SnapshotMeta, quorum_size
from zraft.core.quorum import holds_quorum, reached_by_quorum
from zraft.storage.audit import RETIRED
from zraft.storage.directory import Member
from zraft.storage.inspection import LogDamage, LogSummary, newest_configuration

OLDER_COPY = "an older copy"


class Survivor(NamedTuple):
    """A member whose directory was found."""

    member: Member
    log: LogSummary
    snapshot: SnapshotMeta | None = None  # its newest valid one
    watermarks: Sequence[Watermark] = ()  # of the other members, and its commit point
    term_starts: Sequence[TermStart] = ()  # in its committed log

    @property
    def start(self) -> EntryId:
        """The entry after which its log counts.

        A snapshot whose last entry the log lacks replaces all of it (`storage.recovery`): the log
        is damaged, or the member crashed between receiving the snapshot and changing its log.
        """
        snapshot, compacted = self.snapshot, self.log.compacted
        if snapshot is None or snapshot.index <= compacted.index:
            return compacted
        return compacted if self._logged_term(snapshot.index) == snapshot.term else snapshot.last_id

    @property
    def is_log_replaced(self) -> bool:
        """Whether only its snapshot counts; see `start`."""
        return self.start != self.log.compacted

    @property
    def is_rolled_back(self) -> bool:
        """Whether it is known to be an older copy, which may have run before that was noticed."""
        damage = self.log.damage
        return damage is not None and damage.what in {OLDER_COPY, RETIRED}

    @property
    def last_id(self) -> EntryId:
        """Index and term of the last entry whose state can be rebuilt, if only from a snapshot."""
        entries = self.log.entries
        covered = EntryId(0, 0) if self.snapshot is None else self.snapshot.last_id
        if self.log.damage is not None and covered.index < self.log.compacted.index:
            return covered  # the snapshot that the log continues is gone
        if self.is_log_replaced:
            return covered
        term = entries.terms[-1] if entries.terms else self.log.compacted.term
        return EntryId(entries.last_index, term)

    @property
    def rank(self) -> tuple[int, int]:
        """What elections compare: the last term, then the last index."""
        return self.last_id.term, self.last_id.index

    @property
    def configuration(self) -> Configuration:
        """The newest configuration that it has, committed or not."""
        found = newest_configuration(self.log, self.snapshot)
        if found.voters and not self.is_log_replaced:
            return found
        # Nothing of the log counts, not even the configuration that it began with.
        return self.member.configuration if self.snapshot is None else self.snapshot.configuration

    @property
    def certain_index(self) -> int:
        """Up to which index its entries are certainly committed: those in a snapshot."""
        return max(self.log.compacted.index, 0 if self.snapshot is None else self.snapshot.index)

    def term_at(self, index: int) -> int | None:
        """Return the term of an entry, or None if the log does not have it (any more)."""
        if self.is_log_replaced:
            return self.start.term if index == self.start.index else None
        return self._logged_term(index)

    def entries_from(self, index: int) -> Iterator[tuple[int, bytes]]:
        """Return the terms and payloads of its log from an index after `start` on."""
        first_index, terms, payloads = self.log.entries
        return islice(zip(terms, payloads, strict=True), index - first_index, None)

    def _logged_term(self, index: int) -> int | None:
        compacted, entries = self.log.compacted, self.log.entries
        if index == compacted.index:
            return compacted.term
        position = index - entries.first_index
        return entries.terms[position] if 0 <= position < len(entries.terms) else None


class SurvivorComparison(NamedTuple):
    """The result of comparing the survivors. All indices refer to the best log."""

    best: Survivor
    survivors: list[Survivor]  # best first
    configuration: Configuration  # of the best log
    missing: list[MemberId]  # its voters that are not among the survivors
    has_quorum: bool  # the survivors can elect a leader: there is nothing to recover
    may_be_lost: bool  # committed entries may exist that no survivor has
    certain_index: int  # certainly committed: in a survivor's snapshot, or by its watermarks
    shared_index: int  # up to here, enough survivors for a quorum have the same entries
    contradictions: list[tuple[str, int]]  # which survivors differ, and from which index on
    known_index: int = 0  # the highest that a survivor knows to be committed, whoever has it
    rivals: Sequence[Survivor] = ()  # those with committed entries that the best log contradicts
    rejoined_index: int = 0  # the first entry that a rival shares with it again; 0: none


def compare(survivors: Sequence[Survivor]) -> SurvivorComparison:
    """Compare the survivors: at least one, all different, all of one cluster."""
    assert survivors
    judged = (_judged(one, survivors) for one in survivors)
    ordered = sorted(judged, key=lambda one: (one.rank, one.log.damage is None), reverse=True)
    best = ordered[0]
    certain_index = max(_certain_index(best, one) for one in ordered)
    known_index = max([certain_index, *(mark.index for one in ordered for mark in one.watermarks)])
    rivals = _find_rivals(ordered)
    is_short = known_index > best.last_id.index or bool(rivals)
    configuration = best.configuration
    present = {one.member.member_id for one in ordered if one.log.damage is None}
    there = {one.member.member_id for one in ordered}
    missing = [member for member in configuration.electorate if member not in there]
    unsure = [member for member in configuration.electorate if member not in present]
    return SurvivorComparison(
        best=best,
        survivors=ordered,
        configuration=configuration,
        missing=missing,
        has_quorum=not is_short and holds_quorum(present, configuration),
        may_be_lost=is_short or _could_go_on(unsure, configuration),
        certain_index=min(certain_index, best.last_id.index),
        shared_index=_shared_index(ordered, configuration),
        contradictions=[
            (one.member.name, index)
            for one in ordered[1:]
            if (index := _first_difference(best, one)) is not None
        ],
        known_index=known_index,
        rivals=rivals,
        rejoined_index=min(filter(None, (_rejoined_index(best, one) for one in rivals)), default=0),
    )


def _certain_index(best: Survivor, one: Survivor) -> int:
    """Return up to where a survivor proves the best log to be committed."""
    known = max((entry.index for entry in _committed_entries(one)), default=0)
    return max(one.certain_index, min(known, _agreed_index(best, one)))


def _find_rivals(ordered: Sequence[Survivor]) -> list[Survivor]:
    """Return those of another history than the best log, which may be too compacted to show it."""
    best, rivals = ordered[0], list[Survivor]()
    allies = [best]
    for one in ordered[1:]:
        is_rival = _is_rival(best, one) or any(_have_parted(ally, one) for ally in allies)
        (rivals if is_rival else allies).append(one)
    return rivals


def _have_parted(one: Survivor, other: Survivor) -> bool:
    """Return whether two logs, or their recorded term starts, show what Raft rules out."""
    differing = _indices_after_parting(one, other)
    if any(one.term_at(index) == other.term_at(index) for index in differing):
        return True  # against Log Matching
    return _contradicts_starts(one, other) or _contradicts_starts(other, one)


def _contradicts_starts(one: Survivor, other: Survivor) -> bool:
    """Return whether the other's committed entries or leaders do not fit this one's term starts."""
    leaders = {start.term: start.leader for start in other.term_starts if start.leader != NOBODY}
    entries = [*_committed_entries(other), *(EntryId(s.index, s.term) for s in other.term_starts)]
    return any(
        start.leader not in (NOBODY, leaders.get(start.term, start.leader))
        or any((entry.index >= start.index) != (entry.term >= start.term) for entry in entries)
        for start in one.term_starts
    )


def _is_rival(best: Survivor, other: Survivor) -> bool:
    """Return whether a survivor holds a committed entry that the best log does not have."""
    known = [EntryId(mark.index, mark.index_term) for mark in other.watermarks]
    if any(
        entry.index > best.last_id.index or best.term_at(entry.index) not in {None, entry.term}
        for entry in _committed_entries(other)
    ):
        return True
    # Once the two sides have met, a mark may have its index from one and its term from the other.
    first = _first_difference(best, other) if best.is_rolled_back else None
    return first is not None and any(first <= one.index <= other.last_id.index for one in known)


def _committed_entries(one: Survivor) -> list[EntryId]:
    """Return entries that a survivor holds, and that its files show to be committed."""
    held = [entry for entry in _exact_entries(one) if one.term_at(entry.index) == entry.term]
    if one.snapshot is not None:
        held.append(one.snapshot.last_id)
    return [entry for entry in held if entry.index <= one.last_id.index]


def _exact_entries(one: Survivor) -> list[EntryId]:
    """Return the committed entries that a survivor's watermarks name by their exact term.

    A watermark that it was only told may have too low a term. Releases without a commit point
    make none.
    """
    marks = one.watermarks
    if any(mark.member == one.member.member_id for mark in marks):
        marks = [mark for mark in marks if mark.index_term == mark.term]
    return [EntryId(mark.index, mark.index_term) for mark in marks]


def _judged(one: Survivor, survivors: Sequence[Survivor]) -> Survivor:
    """Return a survivor, marked as damaged if another one knows that it has lost data."""
    if one.log.damage is not None:
        return one
    term, last = one.log.hard_state.term, one.last_id
    for other in (other for other in survivors if other is not one):
        for mark in other.watermarks:
            if mark.member == one.member.member_id and mark.exceeds(term, last.index, last.term):
                why = f"{other.member.name} knows that it had term {mark.term}, entry {mark.index}"
                damage = LogDamage(str(one.member.directory), 0, OLDER_COPY, why)
                return one._replace(log=one.log._replace(torn=None, damage=damage))
    return one


def _could_go_on(members: Sequence[MemberId], configuration: Configuration) -> bool:
    """Return whether these could commit alone: before a change of the voters, or after it."""
    groups = configuration.voters, configuration.outgoing
    return any(len({*members} & {*group}) >= quorum_size(group) for group in groups if group)


def _shared_index(ordered: Sequence[Survivor], configuration: Configuration) -> int:
    """Return the last index of the best log up to which enough survivors for a quorum agree."""
    agreed = {one.member.member_id: _agreed_index(ordered[0], one) for one in ordered}
    return reached_by_quorum(dict.fromkeys(configuration.electorate, 0) | agreed, configuration)


def _agreed_index(best: Survivor, other: Survivor) -> int:
    """Return up to where the other log agrees with the best one."""
    low = max(best.start.index, other.start.index)  # up to here, one of them is compacted
    high = min(best.last_id.index, other.last_id.index)
    indices = range(low + 1, high + 1)
    return next(_select(indices, operator.ne, best, other), high + 1) - 1


def _indices_after_parting(one: Survivor, other: Survivor) -> range:
    """Return the indices that both logs have, from their first difference on."""
    return range(_agreed_index(one, other) + 1, min(one.last_id.index, other.last_id.index) + 1)


def _rejoined_index(best: Survivor, other: Survivor) -> int:
    return next(_select(_indices_after_parting(best, other), operator.eq, best, other), 0)


def _select(
    indices: range, relation: Callable[[object, object], bool], one: Survivor, other: Survivor
) -> Iterator[int]:
    """Return the indices at which the two logs' entries are in a relation.

    Logs have millions of entries, and each pair is compared. So no bytecode runs for an entry.
    """
    if not indices:
        return iter(())
    ours, theirs = one.entries_from(indices.start), other.entries_from(indices.start)
    return compress(indices, map(relation, ours, theirs))


def _first_difference(best: Survivor, other: Survivor) -> int | None:
    agreed = _agreed_index(best, other)
    return agreed + 1 if other.last_id.index > agreed else None
