"""The flag `--before` of `zraft sqlite export`, and the times and commits that `undo` shares."""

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


def parse_time(flag: str, text: str) -> int:
    """Return the time of a flag, in microseconds since 1970."""
    try:
        return parse_time_us(text, clock.wall_time_ns() // 1000)
    except ValueError as error:
        raise ControlError(
            f'{flag}: cannot read "{excerpt(text)}" as a time',
            why=str(error),
            try_=f"{flag} 10min   or   {flag} 14:05   or   {flag} '2027-01-31 14:05 +01:00'",
        ) from None


def commit_fields(stamp: Stamp | None) -> dict[str, str] | None:
    """Return a commit for the JSON."""
    return stamp and {"time": format_time(stamp.time_us), "writer": stamp.writer}


def commit_text(stamp: Stamp | None) -> str:
    """Return a commit for the text."""
    return f"{format_time(stamp.time_us)} by {stamp.writer}" if stamp else "none"


def fields_of(period: Period) -> dict[str, object]:
    """Return what the flag adds to the JSON."""
    return {
        "last_commit": commit_fields(period.last_commit),
        "next_commit": commit_fields(period.next_commit),
        "dropped": period.is_dropped,
    }


def lines_of(period: Period) -> list[str]:
    """Return what the flag adds to the text."""
    drop = "then a drop, whose time is unknown: the file has the last state before it"
    hint = "so this is the present state; to undo its last commit, give that commit's time"
    return [
        f"last commit in the file: {commit_text(period.last_commit)}",
        *([drop] if period.is_dropped else []),
        f"first commit left out:   {commit_text(period.next_commit)}",
        *([] if period.next_commit or period.is_dropped else [hint]),
    ]
