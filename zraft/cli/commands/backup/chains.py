"""What the commands of a continuous backup say."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING

from zraft import clock
from zraft.cli.output import Cell, Output
from zraft.errors import ZraftError
from zraft.inputs.units import format_ms, rounded_size

if TYPE_CHECKING:
    from zraft.cluster.backup.continuous.follow import FollowEvent
    from zraft.cluster.backup.continuous.listing import ListResult

LOG_EVERY_MS = 10_000


class TransferReporter:
    """A `Reporter` whose progress also reaches a service's log, as a line now and then."""

    def __init__(self, out: Output) -> None:
        self._out = out
        self._logged_ms = 0

    @contextmanager
    def working(self, text: str) -> Iterator[None]:
        """See `Reporter`."""
        self._logged_ms = clock.now_ms()
        with self._out.working(text):
            yield

    def progress(self, text: str) -> None:
        """See `Reporter`."""
        out = self._out
        out.progress(text)
        if not (out.interactive or out.machine) and clock.now_ms() > self._logged_ms + LOG_EVERY_MS:
            self._logged_ms = clock.now_ms()
            out.message(text)

    def warning(self, text: str) -> None:
        """See `Reporter`."""
        self._out.warning(text)


def print_event(event: FollowEvent, out: Output) -> None:
    """Write a line of a follower's log."""
    from zraft.cluster.backup.continuous.changes import ChainEnded
    from zraft.cluster.backup.continuous.follow import ChainBegan, ChainDeleted, Recovered

    match event:
        case ChainBegan(file, size_bytes):
            size = rounded_size(size_bytes)
            out.message(f"began the chain {file.chain}: {size}, revision {file.revision}")
        case ChainEnded():
            out.message(f"the chain has ended, so a full backup follows: {event}")
        case ChainDeleted(name):
            out.message(f"deleted the old chain {name}")
        case Recovered(file):
            out.message(f"the copy is up to date again, at revision {file.revision}")
        case ZraftError():
            why = f" ({event.why})" if event.why else ""
            out.warning(f"{event.what}{why}; trying again later")


def print_chains(result: ListResult, out: Output) -> None:
    """Print a listing. Its times have whole seconds."""
    if not result.chains:
        out.message(f"{result.destination} has no backups")
        return
    rows: list[list[Cell]] = [
        [
            chain.name,
            *(f"{time[:19]}{time[26:]}" for time in (chain.first_time, chain.last_time)),
            format_ms(chain.age_ms) if chain.age_ms >= 0 else "future",
            str(chain.revision),
            "yes" if chain.whole else ("no", "red"),
        ]
        for chain in result.chains
    ]
    out.table(["CHAIN", "FROM", "TO", "AGE", "REVISION", "WHOLE"], rows)
