"""The flag `--before` of `zraft sqlite export`, and the commits that it shows for a check."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

import typer

from zraft import clock
from zraft.cli.shared.values import excerpt
from zraft.errors import ControlError
from zraft.inputs.times import format_time, parse_time_us

if TYPE_CHECKING:
    from zraft.sqlite.admin.past import Period
    from zraft.sqlite.store.layout import Stamp

Before = Annotated[
    str | None,
    typer.Option(
        "--before", metavar="TIME", help="As it was before 14:05, '2027-01-31 14:05' or 10min ago."
    ),
]


def parse_before(text: str) -> int:
    """Return the time of the flag, in microseconds since 1970."""
    try:
        return parse_time_us(text, clock.wall_time_ns() // 1000)
    except ValueError as error:
        raise ControlError(
            f'--before: cannot read "{excerpt(text)}" as a time',
            why=str(error),
            try_="--before 10min   or   --before 14:05   or   --before '2027-01-31 14:05 +01:00'",
        ) from None


def fields_of(period: Period) -> dict[str, object]:
    """Return what the flag adds to the JSON."""

    def commit(stamp: Stamp | None) -> dict[str, str] | None:
        return stamp and {"time": format_time(stamp.time_us), "writer": stamp.writer}

    return {
        "last_commit": commit(period.last_commit),
        "next_commit": commit(period.next_commit),
        "dropped": period.is_dropped,
    }


def lines_of(period: Period) -> list[str]:
    """Return what the flag adds to the text."""

    def commit(stamp: Stamp | None) -> str:
        return f"{format_time(stamp.time_us)} by {stamp.writer}" if stamp else "none"

    drop = "then a drop, whose time is unknown: the file has the last state before it"
    hint = "so this is the present state; to undo its last commit, give that commit's time"
    return [
        f"last commit in the file: {commit(period.last_commit)}",
        *([drop] if period.is_dropped else []),
        f"first commit left out:   {commit(period.next_commit)}",
        *([] if period.next_commit or period.is_dropped else [hint]),
    ]
