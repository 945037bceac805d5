"""Did each watcher hear every change once, in order, and all of a revision together?

    missed      a change between two revisions is not among what was heard of them
    torn        some changes of a revision are there, and others are missing
    doubled     a change was heard twice
    order       a change was heard after a later one, or outside its turn
    wrong       a change was heard that did not happen, or not like that

Who goes on at another node must go on where it stood: so the first rule covers reconnections.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Mapping, Sequence
from itertools import groupby, pairwise
from operator import attrgetter

from zraft.testing.checker.store_history import Heard, Item
from zraft.testing.checker.violation import Complaint, spell

Changes = Mapping[int, Mapping[str, Item]]
"""What each revision changed, by key; revisions increase."""


def check_watches(heard: Sequence[Heard], changes: Changes) -> list[Complaint]:
    """Compare what watchers heard with what changed."""
    known: dict[str, _Truth] = {}
    complaints = []
    in_order = sorted(heard, key=attrgetter("process", "return_ns", "through"))
    for _, group in groupby(in_order, key=attrgetter("process")):
        answers = [*group]
        complaints += [
            complaint
            for one, following in pairwise(answers)
            if (complaint := _check_place(one, following)) is not None
        ]
        for answer in answers:
            if answer.prefix not in known:
                known[answer.prefix] = _Truth(changes, answer.prefix)
            truth = known[answer.prefix].between(answer.after, answer.through)
            complaint = _check_events(answer, truth)
            if complaint is not None:
                complaints.append(complaint)
    return complaints


class _Truth:
    """All changes of the keys with a prefix."""

    def __init__(self, changes: Changes, prefix: str) -> None:
        self._items = [
            changed[key]
            for changed in changes.values()
            for key in sorted(changed)
            if key.startswith(prefix)
        ]
        self._revisions = [item.modified for item in self._items]

    def between(self, after: int, through: int) -> list[Item]:
        begin, end = (bisect_right(self._revisions, revision) for revision in (after, through))
        return self._items[begin:end]


def _check_place(one: Heard, following: Heard) -> Complaint | None:
    """A watcher goes on where it stands."""
    if following.after == one.through:
        return None
    rule = "missed" if following.after > one.through else "doubled"
    why = f"{one.process} heard everything until {one.through}, then all after {following.after}"
    return Complaint(rule, following.after, following.return_ns, why)


def _check_events(answer: Heard, truth: list[Item]) -> Complaint | None:
    if answer.events == truth:
        return None
    at_ns = answer.return_ns
    events = sorted(answer.events, key=attrgetter("modified", "key"))  # any order in a revision
    revisions = [event.modified for event in answer.events]
    if events == truth and revisions == sorted(revisions):
        return None
    who = f"{answer.process} heard of {answer.after + 1} to {answer.through}"
    told = {(event.modified, event.key): event for event in events}
    true = {(item.modified, item.key): item for item in truth}
    missing = [true[place] for place in true if place not in told]
    extra = [told[place] for place in told if place not in true]
    if missing:
        revision = missing[0].modified
        rule = "torn" if any(event.modified == revision for event in events) else "missed"
        return Complaint(rule, revision, at_ns, f"{who}, but not of {spell(missing)}")
    if extra:
        is_early = not answer.after < extra[0].modified <= answer.through
        rule = "order" if is_early else "wrong"
        return Complaint(rule, extra[0].modified, at_ns, f"{who}, and of {spell(extra)}")
    if len(told) < len(events):
        again = next(one for one, following in pairwise(events) if one == following)
        return Complaint("doubled", again.modified, at_ns, f"{who}, and twice of {spell([again])}")
    if events == truth:
        later = next(one for one, following in pairwise(revisions) if one > following)
        return Complaint("order", later, at_ns, f"{who}, and of {later} before an earlier revision")
    wrong = next(place for place in true if told[place] != true[place])
    why = f"{who}, and of {spell([told[wrong]])}; it was {spell([true[wrong]])}"
    return Complaint("wrong", wrong[0], at_ns, why)
