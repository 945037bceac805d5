"""Error output: `error[code]: what`, `why:`, `try:`, or one JSON object on stderr.

The exit code comes from the error itself (`zraft.errors`); the codes below are those that only the
command line uses. A bug in zraft writes a report to a file instead of printing a traceback.
"""

import contextlib
import os
import sys
import tempfile
import traceback
from collections.abc import Callable, Collection, Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from zraft import clock
from zraft._version import __version__
from zraft.advice import Text
from zraft.cli.held_warnings import why_with_warnings
from zraft.cli.output import Output, printable, terminal_width, wrapped
from zraft.errors import (
    EXIT_IO,
    Conflict,
    ControlError,
    InvalidCommand,
    RequestError,
    ZraftError,
    did_you_mean,
)
from zraft.protocol.results import to_json
from zraft.text import escape_controls

EXIT_OK = 0
EXIT_INTERNAL = 1
EXIT_CHECK_FAILED = 8
EXIT_INCONCLUSIVE = 9
EXIT_DEGRADED = 10
EXIT_NO_QUORUM = 11
EXIT_INTERRUPTED = 130

OTHER_EXIT_CODES = {
    EXIT_OK: "Success.",
    EXIT_INTERNAL: "A bug in zraft, or an unexpected failure.",
    EXIT_CHECK_FAILED: "A check failed: of a history, a simulated run, a lesson or an exercise.",
    EXIT_INCONCLUSIVE: "A check could not decide, or too little happened to prove anything.",
    124: "`zraft run --exhaustive` ended your command, because it hung.",
    126: "`zraft lock`, `zraft elect` or `zraft run` could not start your command.",
    EXIT_DEGRADED: "cluster status: the cluster works, but something is missing.",
    EXIT_NO_QUORUM: "cluster status: no majority can answer, so nothing is written.",
    EXIT_INTERRUPTED: "Interrupted, for example by Ctrl-C.",
    143: "Ended by SIGTERM. A supervisor leaves its nodes running for its successor.",
}
"""Descriptions of the exit codes that have no error class in `zraft.errors`."""


class CasConflict(Conflict):
    """A cas found another value, which `details` holds for programs."""

    def __init__(self, what: str, *, details: dict[str, Any], why: str, try_: Text) -> None:
        super().__init__(what, why=why, try_=try_)
        self.details = details


class MethodRaised(InvalidCommand):
    """A method of the user's raised an exception, which `details` holds for programs."""

    def __init__(self, what: str, *, details: dict[str, Any], why: str) -> None:
        super().__init__(what, why=why)
        self.details = details


class SystemFailure(ZraftError):
    """The operating system refused something, e.g. because a disk is full."""

    code = "os"
    exit_code = EXIT_IO


def error_document(error: ZraftError) -> dict[str, Any]:
    """Return the JSON form of a failure: a published contract."""
    request = error if isinstance(error, RequestError) else None
    details: dict[str, Any] = getattr(error, "details", {})
    return {
        "ok": False,
        "error": {
            "code": error.code,
            "exit": error.exit_code,
            "message": error.what,
            "why": error.why,
            "try": list(error.try_),
            "retryable": request.retryable if request else False,
            "maybe_applied": request.maybe_applied if request else False,
            "request_id": request.request_id if request else None,
            "leader_hint": request.leader_hint if request else None,
            **details,
        },
    }


def render_error(error: ZraftError, out: Output) -> int:
    """Write a failure to stderr and return the exit code of the program."""
    with contextlib.suppress(OSError):  # the exit code has to arrive, even if the text cannot
        _write_error(error, out)
    return error.exit_code


def _write_error(error: ZraftError, out: Output) -> None:
    out.clear_progress()
    if out.mode == "json":
        out.stderr.write(to_json(error_document(error)) + "\n")
        return
    head = out.paint_err(f"error[{error.code}]:", "bold red")
    escape = escape_controls if isinstance(error, MethodRaised) else printable
    lines = [f"{head} {_indented(error.what, escape)}"]
    if error.why:
        lines.append(f"  {out.paint_err('why:', 'bold')} {_indented(error.why, escape)}")
    width = terminal_width(out.stderr)  # the advice is not wrapped, because it is copied
    lines = [part for line in "\n".join(lines).split("\n") for part in wrapped(line, width, 7)]
    for position, suggestion in enumerate(error.try_):
        label = out.paint_err("try:", "bold") if position == 0 else "    "
        lines.append(f"  {label} {_indented(suggestion)}")
    out.write_err("\n".join(lines) + "\n")


def _indented(text: str, escape: Callable[[str], str] = printable) -> str:
    return "\n       ".join(map(escape, text.split("\n")))


def render_bug(error: BaseException, arguments: Sequence[str], out: Output, directory: Path) -> int:
    """Write a crash report into `directory` (or a temporary one), print its path, and return 1."""
    report = "\n".join(
        [
            f"zraft {__version__}, Python {sys.version}",
            f"arguments: {list(arguments)!r}",
            f"time: {_now():%Y-%m-%dT%H:%M:%SZ}",
            "",
            "".join(traceback.format_exception(error)),
        ]
    )
    path = write_report(report, directory)
    last = traceback.extract_tb(error.__traceback__)[-1:]
    where = "".join(f" at {Path(frame.filename).name}:{frame.lineno}" for frame in last)
    bug = ZraftError(
        "this is a bug in zraft",
        why=why_with_warnings(f"{type(error).__name__}{where}: {error}", error),
        try_=f"report the bug and attach {path}",
    )
    document = error_document(bug)
    if out.mode == "json":
        document["error"] |= {"code": "internal", "report": str(path)}
        out.stderr.write(to_json(document) + "\n")
        return EXIT_INTERNAL
    head = out.paint_err("error[internal]:", "bold red")
    out.write_err(f"{head} {bug.what}\n  why: {_indented(bug.why)}\n  try: {bug.try_[0]}\n")
    return EXIT_INTERNAL


def _now() -> datetime:
    return datetime.fromtimestamp(clock.wall_time_ns() / 1e9, UTC)


def write_report(report: str, directory: Path) -> Path:
    """Write a report to the directory, or else to the temporary one; return its path."""
    name = f"zraft-crash-{_now():%Y%m%dT%H%M%S}-{os.getpid()}.txt"
    for parent in (directory, Path(tempfile.gettempdir())):
        path = parent / name
        try:
            descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
        except OSError:
            continue
        with os.fdopen(descriptor, "w", errors="backslashreplace") as file:
            file.write(report)
        return path
    return Path("(the report could not be written)")


def usage_error(what: str, known: Collection[str], word: str) -> ControlError:
    """Return the error for an invalid value, with the possible values and the nearest match."""
    meant = did_you_mean(word, list(known))
    return ControlError(
        what,
        why=f"possible values: {', '.join(known)}",
        try_=f"did you mean {meant}?" if meant else (),
    )
