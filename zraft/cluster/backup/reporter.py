"""How an operation of several long steps tells its caller what it is doing."""

from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager
from typing import Protocol

from zraft.inputs.units import rounded_size
lazy from zraft.machine.sections import Section

Progress = Callable[[str], None]
"""Receives a short progress message."""


class Reporter(Protocol):
    """The callbacks of such an operation. The command line passes its `Output`."""

    def working(self, text: str) -> AbstractContextManager[None]:
        """Return a context for one step. Steps do not nest."""

    def progress(self, text: str) -> None:
        """Take note of how far the current step has come."""

    def warning(self, text: str) -> None:
        """Pass a warning on at once: it may explain why a later step fails."""


def counted(pieces: Iterable[bytes], suffix: str, report: Reporter) -> Iterator[bytes]:
    """Pass on the pieces of a transfer, and report their size so far."""
    size_bytes = 0
    for piece in pieces:
        report.progress(f"{rounded_size(size_bytes)} {suffix}")
        size_bytes += len(piece)
        yield piece


def counted_sections(
    sections: Iterator[Section], verb: str, progress: Progress
) -> Iterator[Section]:
    """Pass on the sections of a snapshot, and report their size so far."""
    total_bytes = 0
    for section in sections:
        total_bytes += len(section[1])
        progress(f"{total_bytes >> 20} MiB {verb}")
        yield section
