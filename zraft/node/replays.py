"""Marks the events of old entries as `replayed`, so that no reader takes them for news.

An entry is old if it was in the log at the start, or committed before a leader reached the node.
"""

from zraft.core.notices import CommitAdvanced, EntriesTruncated, Notice
from zraft.core.state import RaftState
from zraft.events.catalog import EVENTS
from zraft.events.writer import Telemetry
from zraft.machine.replica import Replica
from zraft.node.server.tracing import EntryTrace

_REPLAYABLE = frozenset(name for name, spec in EVENTS.items() if "replayed" in spec.optional)


class Replays:
    """Passes the server's events on to the telemetry. Set `replica` once it exists."""

    def __init__(self, state: RaftState, telemetry: Telemetry, entries: EntryTrace) -> None:
        self.replica: Replica | None = None
        self._state = state
        self._telemetry = telemetry
        self._entries = entries
        self._last_old_index = state.log.last_index
        self._was_told = False  # a leader's commit index
        self._applying_from = state.commit_index  # the first entry since the last commit

    def mark(self, index: int) -> dict[str, object]:
        """Return the further fields for an event of this entry."""
        return {"replayed": True} if index <= self._last_old_index else {}

    def notice(self, fact: Notice) -> None:
        """Write a fact of the core."""
        if not self._was_told and self._state.told_commit:
            self._was_told = True
            self._last_old_index = max(self._last_old_index, self._state.told_commit)
        if type(fact) is CommitAdvanced:
            self._applying_from = self._next_index()
        elif type(fact) is EntriesTruncated:
            decided_index = max(fact.first_index - 1, self._state.told_commit)
            self._last_old_index = min(self._last_old_index, decided_index)
        if fact.event in _REPLAYABLE:
            fields = {name: getattr(fact, name) for name in EVENTS[fact.event].fields}
            self._telemetry.report(fact.event, **fields, **self.mark(fields["index"]))
        else:
            self._entries.notice(fact)

    def report(self, event: str, /, **fields: object) -> None:
        """Write an event of the server."""
        if event in _REPLAYABLE and not fields.get("query"):
            # A failure is reported at once; a new level or hold after its whole batch.
            fields |= self.mark(
                self._next_index() if event == "apply.failed" else self._applying_from
            )
        self._telemetry.report(event, **fields)

    def _next_index(self) -> int:
        return 0 if self.replica is None else self.replica.applied.index + 1
