"""Counters that the processes of a host share, so that calls are counted whichever node they reach.

A counter is the length of a file. Appending is atomic and tells the writer its position, so no lock
is needed, which a paused or killed process could keep. If the disk refuses, a counter reads 0, and
no fault strikes.
"""

import os
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path

from zraft.protocol.node import FaultRule

_FAULT = "fault."


def append(path: Path, data: bytes) -> int:
    """Append to a file; return its length with that data, or 0 if it cannot be written."""
    try:
        fd = os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600)
        try:
            os.write(fd, data)
            return os.lseek(fd, 0, os.SEEK_CUR)
        finally:
            os.close(fd)
    except OSError:
        return 0


def length(path: Path) -> int:
    """Return the length of a file; 0 if there is none."""
    try:
        return path.stat().st_size
    except OSError:
        return 0


class Counters:
    """The counters of one fault, and its notes."""

    def __init__(self, directory: Path, rule: FaultRule) -> None:
        assert rule.calls is not None, "it is a fault of calls"
        self._directory = directory
        self._prefix = f"{_FAULT}{rule.id}."
        self._times = rule.calls.times

    def _path(self, name: str) -> Path:
        return self._directory / (self._prefix + name)

    def add(self, name: str, count: int = 1) -> int:
        """Raise a counter; return its new value."""
        return append(self._path(name), bytes(count))

    def value(self, name: str) -> int:
        """Return a counter's value."""
        return length(self._path(name))

    @property
    def hits(self) -> int:
        """How often the fault has struck."""
        hits = self.value("hits")
        return min(hits, self._times or hits)

    @property
    def is_spent(self) -> bool:
        """Whether the fault has struck as often as it should."""
        return 0 < self._times <= self.value("hits")

    def claim(self) -> bool:
        """Count a hit; return False if other processes have taken the last ones."""
        hits = self.add("hits")
        return 0 < hits <= (self._times or hits)

    def write_note(self, name: str, data: bytes) -> None:
        """Replace a note for the other processes."""
        draft = self._path(f"{name}.{os.getpid()}")
        with suppress(OSError):
            draft.write_bytes(data)
            draft.replace(self._path(name))

    def read_note(self, name: str) -> bytes:
        """Return a note; empty if there is none."""
        try:
            return self._path(name).read_bytes()
        except OSError:
            return b""

    def remove_note(self, name: str) -> None:
        """Delete a note."""
        with suppress(OSError):
            self._path(name).unlink()

    def read_notes(self, pattern: str) -> list[bytes]:
        """Return the notes whose names match a pattern, in the order of their names."""
        paths = sorted(self._directory.glob(self._prefix + pattern))
        return [self.read_note(path.name.removeprefix(self._prefix)) for path in paths]


def remove_counters(directory: Path, *, keep: Collection[str]) -> None:
    """Delete the counters of all faults except those with these ids."""
    for path in directory.glob(f"{_FAULT}*"):
        if path.name.split(".")[1] not in keep:
            with suppress(OSError):
                path.unlink()
