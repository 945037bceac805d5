"""Checks that each watcher received every change once, in order, and each revision atomically.

    missed      a change is absent from the response that covers its revision
    torn        a response has some changes of a revision, but not all
    doubled     a change was delivered twice
    order       a change was delivered after a later one, or in the wrong response
    wrong       a delivered change did not happen, or differs from the real one

Each response must continue where the last one ended, so these rules also cover reconnections.
"""

from bisect import bisect_right
from collections.abc import Mapping, Sequence
from itertools import groupby, pairwise
from operator import attrgetter

from zraft.testing.checker.store_history import Item, WatchResponse
from zraft.testing.checker.violation import StoreViolation, spell

Changes = Mapping[int, Mapping[str, Item]]
"""What each revision changed, by key; revisions increase."""


def check_watches(heard: Sequence[WatchResponse], changes: Changes) -> list[StoreViolation]:
    """Compare watch responses with the actual changes."""
    known: dict[str, _ExpectedEvents] = {}
    complaints = []
    in_order = sorted(heard, key=attrgetter("process", "return_ns", "through"))
    for _, group in groupby(in_order, key=attrgetter("process")):
        answers = [*group]
        complaints += [
            complaint
            for one, following in pairwise(answers)
            if (complaint := _check_continues(one, following)) is not None
        ]
        for answer in answers:
            if answer.prefix not in known:
                known[answer.prefix] = _ExpectedEvents(changes, answer.prefix)
            expected = known[answer.prefix].between(answer.after, answer.through)
            complaint = _check_events(answer, expected)
            if complaint is not None:
                complaints.append(complaint)
    return complaints


class _ExpectedEvents:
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


def _check_continues(one: WatchResponse, following: WatchResponse) -> StoreViolation | None:
    """Check that a response continues where the previous one ended."""
    if following.after == one.through:
        return None
    rule = "missed" if following.after > one.through else "doubled"
    why = f"{one.process} received up to {one.through}, then resumed after {following.after}"
    return StoreViolation(rule, following.after, following.return_ns, why)


def _check_events(answer: WatchResponse, expected: list[Item]) -> StoreViolation | None:
    if answer.events == expected:
        return None
    at_ns = answer.return_ns
    events = sorted(answer.events, key=attrgetter("modified", "key"))  # any order in a revision
    revisions = [event.modified for event in answer.events]
    if events == expected and revisions == sorted(revisions):
        return None
    span = f"{answer.process} received revisions {answer.after + 1} to {answer.through}"
    received = {(event.modified, event.key): event for event in events}
    real = {(item.modified, item.key): item for item in expected}
    missing = [real[event_id] for event_id in real if event_id not in received]
    extra = [received[event_id] for event_id in received if event_id not in real]
    if missing:
        revision = missing[0].modified
        rule = "torn" if any(event.modified == revision for event in events) else "missed"
        return StoreViolation(rule, revision, at_ns, f"{span}, but not {spell(missing)}")
    if extra:
        is_early = not answer.after < extra[0].modified <= answer.through
        rule = "order" if is_early else "wrong"
        return StoreViolation(
            rule, extra[0].modified, at_ns, f"{span}, with the extra {spell(extra)}"
        )
    if len(received) < len(events):
        # The two events of one key and revision may even have different values.
        again = next(
            event
            for event, following in pairwise(events)
            if (event.modified, event.key) == (following.modified, following.key)
        )
        return StoreViolation(
            "doubled", again.modified, at_ns, f"{span}, with {spell([again])} twice"
        )
    if events == expected:
        later = next(one for one, following in pairwise(revisions) if one > following)
        return StoreViolation(
            "order", later, at_ns, f"{span}, with {later} before an earlier revision"
        )
    wrong = next(event_id for event_id in real if received[event_id] != real[event_id])
    why = f"{span}, with {spell([received[wrong]])}; it was {spell([real[wrong]])}"
    return StoreViolation("wrong", wrong[0], at_ns, why)
