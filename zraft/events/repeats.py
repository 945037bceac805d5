"""Runs of events that a timer repeats.

One rule holds for both files. An event that says the same as the last one about its subject
continues a *run*, and only a few lines of a run are written. Each counts in `skipped` the events
that were left out before it.
"""

from collections.abc import Callable, Hashable, Iterator, Mapping
from dataclasses import dataclass

TRACE_EVERY_NS = 20_000_000_000
"""A run of the trace gets a line this often."""
LOG_IN_FULL_NS = 20_000_000_000
LOG_EVERY_NS = 60_000_000_000
"""A run of the log is written in full at first, and then gets a line this often."""
PAUSE_NS = 15_000_000_000
"""A longer pause ends a run of the log."""

_OF_VOTES = frozenset({"election.started", "election.lost", "vote.granted", "vote.denied"})
_OF_RETRIES = frozenset(
    {"peer.connected", "peer.disconnected", "peer.reconnected", "peer.probed"}
    | {"progress.changed", "read.retried"}
)
REPEATED_EVENTS = _OF_VOTES | _OF_RETRIES | {"role.changed"}
"""The events of the log that can form runs. Of level info, what is left out is in the trace."""
_CHANGES = ("term.advanced", "leader.changed", "peer.down", "peer.back", "config.", "fault.")
"""The prefixes of the events after which the same words are news again."""

Describe = Callable[[], dict[str, object]]
Moment = tuple[int, int, int, Mapping[str, object]]
"""A line's `seq`, its wall time and CLOCK_MONOTONIC, and the context then."""


@dataclass(slots=True)
class _LogRun:
    began_ns: int
    last_ns: int = 0
    written_ns: int = 0
    skipped: int = 0


class LogRuns:
    """Decides which lines of failed pre-votes and of retries go into `log.jsonl`."""

    def __init__(self) -> None:
        self._runs: dict[Hashable, _LogRun] = {}

    def admit(self, event: str, fields: Mapping[str, object], now_ns: int) -> int | None:
        """Return None to leave a line out; otherwise, how many were left out since the last one."""
        if not _may_repeat(event, fields):
            if event.startswith(_CHANGES):
                self._runs.clear()
            return 0
        subject = event, fields.get("peer")  # not the reason, which changes by chance
        run = self._runs.get(subject)
        if run is None or now_ns - run.last_ns > PAUSE_NS:
            run = self._runs[subject] = _LogRun(now_ns)
        run.last_ns = now_ns
        if now_ns - run.began_ns > LOG_IN_FULL_NS and now_ns - run.written_ns < LOG_EVERY_NS:
            run.skipped += 1
            return None
        skipped, run.skipped, run.written_ns = run.skipped, 0, now_ns
        return skipped


def _may_repeat(event: str, fields: Mapping[str, object]) -> bool:
    if event == "role.changed":
        return {fields["old"], fields["new"]} == {"follower", "pre-candidate"}
    return event in _OF_RETRIES or (event in _OF_VOTES and bool(fields["pre_vote"]))


class TraceRuns:
    """Keeps the newest event of each run, so that the last one before a change can be written."""

    def __init__(self) -> None:
        self.newest: dict[Hashable, tuple[str, Describe, Moment]] = {}  # in the order of `seq`
        self._says: dict[Hashable, object] = {}
        self._unwritten: dict[Hashable, int] = {}

    def add(self, subject: Hashable, says: object, event: tuple[str, Describe, Moment]) -> bool:
        """Keep an event; return whether it continues a run. If not, `take` yields it alone."""
        continues = self._says.get(subject) == says
        if continues:
            self.newest.pop(subject, None)
        else:
            self._says[subject] = says
            self.pass_over()
        self.newest[subject] = event
        self._unwritten[subject] = self._unwritten.get(subject, 0) + 1
        return continues

    def pass_over(self) -> None:
        """Keep only the counts, because a newer line is written. Readers rely on a file's order."""
        self.newest.clear()

    def take(self) -> Iterator[tuple[str, dict[str, object], Moment]]:
        """Yield the kept events, with their counts, and forget them."""
        newest, self.newest = self.newest, {}
        for subject, (event, describe, moment) in newest.items():
            skipped = self._unwritten.pop(subject) - 1
            yield event, describe() | {"skipped": skipped} if skipped else describe(), moment
