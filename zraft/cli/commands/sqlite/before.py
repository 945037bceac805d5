"""The commits that `zraft sqlite export --before` and `undo` show."""

from __future__ import annotations

from typing import TYPE_CHECKING

from zraft.inputs.times import format_time

if TYPE_CHECKING:
    from zraft.sqlite.admin.past import Period
    from zraft.sqlite.store.layout import Stamp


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
