"""Descriptions of the newest log entries, read from disk and identified by index and term."""

from collections.abc import Iterable, Iterator
from pathlib import Path

from zraft import clock
from zraft.errors import ZraftError
from zraft.machine.kv.describe import entry_text
from zraft.storage.tail import LogTail

MAX_ENTRIES_PER_READ = 200
"""How many entries of a log are returned per call: more than any screen shows."""
KNOWN = 20 * MAX_ENTRIES_PER_READ
COST = 200
"""Reading may use at most 1/200 of the time."""

Text = tuple[int, int, str]
"""Index, term and description of an entry."""


class EntryTexts:
    """A reader of the nodes' logs that returns each entry once, although each node has it."""

    def __init__(self, directory: Path, names: Iterable[str]) -> None:
        """`directory` is the cluster's; `names` are the nodes of this host."""
        self._logs = [LogTail(directory / name / "wal") for name in names]
        self._known: dict[tuple[int, int], None] = {}
        self._next_ms = 0

    @property
    def may_read(self) -> bool:
        """Whether the rate limit allows another read."""
        return clock.now_ms() >= self._next_ms

    def read_new(self) -> list[Text]:
        """Return the entries not returned before."""
        began_ms = clock.now_ms()
        found = [text for log in self._logs for text in self._read(log)]
        self._next_ms = began_ms + COST * (clock.now_ms() - began_ms)
        for key in [*self._known][:-KNOWN]:
            del self._known[key]
        return found

    def _read(self, log: LogTail) -> Iterator[Text]:
        try:
            runs = log.read_new(MAX_ENTRIES_PER_READ)
        except ZraftError, OSError, ValueError, TypeError:
            # missing, damaged, or a newer format: the dashboard works without descriptions
            return
        rows = [
            (run.first_index + position, term, payload)
            for run in runs
            for position, (term, payload) in enumerate(zip(run.terms, run.payloads, strict=True))
        ]
        for index, term, payload in rows[-MAX_ENTRIES_PER_READ:]:
            if (index, term) not in self._known:
                self._known[index, term] = None
                yield index, term, entry_text(payload)
