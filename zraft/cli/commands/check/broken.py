"""`zraft check run --break BUG`: real processes with a planted bug, or their control."""

from __future__ import annotations

import textwrap
from functools import partial
from pathlib import Path
from typing import Any

from zraft.advice import suggest
from zraft.cli.commands.check.verdict import (
    EXIT_OF,
    describe_operation,
    verdict_document,
    write_verdict,
)
from zraft.cli.errors import EXIT_CHECK_FAILED, EXIT_INCONCLUSIVE, EXIT_OK
from zraft.cli.options import CommandContext
from zraft.cli.output import Output
from zraft.errors import ControlError, did_you_mean
from zraft.inputs.text import printable
from zraft.system.interrupts import exit_on_signals
from zraft.testing.broken.runner import BrokenResult, run_broken
from zraft.testing.broken.schedules import SCHEDULES
from zraft.testing.broken.stage import Step
from zraft.testing.live.directory import run_directory
from zraft.testing.planted_bugs.catalog import PLANTED_BUGS

FIXED_BY_THE_SCHEDULE = ("nemesis", "time", "clients", "seed", "keys", "nodes", "workload", "etcd")
TEXT_COLUMNS = 96


def check_broken(run: CommandContext, bug: str, root: Path, *, is_control: bool) -> int:
    """Run the schedule of a bug, save it below `root`, write the verdict; return the exit code."""
    _check_bug(bug)
    _check_flags(run, bug)
    title = f"{bug}-control" if is_control else bug
    nodes = "sound nodes, the schedule of" if is_control else "nodes with the bug"
    with exit_on_signals(), run_directory(root, title) as directory:
        run.out.message(f"check run: 3 {nodes} {bug}, saved in {directory}")
        tell = partial(_show_step, run.out)
        result = run_broken(bug, directory, run.environ, tell, is_control=is_control)
    run.out.result(_document(result, directory), lambda: _write(run.out, result, directory))
    return _exit_code(result)


def _check_bug(bug: str) -> None:
    if bug in SCHEDULES:
        return
    meant = did_you_mean(bug, [*SCHEDULES])
    try_ = suggest("check run", break_=meant or next(iter(SCHEDULES)))
    if not bug:
        what = "--break needs the name of a bug"
    elif bug in PLANTED_BUGS:
        what, try_ = f'only the simulator plants "{bug}"', suggest("sim run 1", break_=bug)
    else:
        what = f'--break: no bug "{printable(bug)}"'
    width = max(map(len, SCHEDULES))
    rows = "".join(f"\n{name:<{width}}  {PLANTED_BUGS[name].what}" for name in SCHEDULES)
    raise ControlError(what, why=f"real processes can have these bugs:{rows}", try_=try_)


def _check_flags(run: CommandContext, bug: str) -> None:
    if "cluster" in run.given:
        raise ControlError(
            "--break cannot be combined with --cluster",
            why="wrong Raft destroys data, so only a new temporary cluster gets the bug",
            try_="the same command without --cluster or -C",
        )
    sources = {name: run.get_parameter_source(name) for name in FIXED_BY_THE_SCHEDULE}
    given = [f"--{name}" for name, source in sources.items() if source and source.name != "DEFAULT"]
    if given:
        raise ControlError(
            f"--break cannot be combined with {', '.join(given)}",
            why="each bug has a fixed schedule of nodes, operations and faults",
            try_=suggest("check run", break_=bug),
        )


def _show_step(out: Output, step: Step) -> None:
    if isinstance(step, str):
        out.message(f"  {step}")
    elif step.status == "ok":
        out.message(f"  {step.process}: {describe_operation(step)}, says {step.note['node']}")
    else:
        out.message(f"  {step.process}: its {step.op} gets no result")


def _exit_code(result: BrokenResult) -> int:
    if result.crashes:
        return EXIT_CHECK_FAILED
    return EXIT_OF[result.check.verdict] or (EXIT_INCONCLUSIVE if result.shortfalls else EXIT_OK)


def _document(result: BrokenResult, directory: Path) -> dict[str, Any]:
    return {
        "schema": "zraft.check.break/1",
        "ok": _exit_code(result) == EXIT_OK,
        "directory": str(directory),
        "bug": result.bug,
        "control": result.is_control,
        "caught": result.is_caught,
        "explanation": SCHEDULES[result.bug].explanation if result.is_caught else None,
        "crashes": result.crashes,
        "shortfalls": result.shortfalls,
        "check": verdict_document(result.check),
    }


def _write(out: Output, result: BrokenResult, directory: Path) -> None:
    for crash in result.crashes:
        out.line(f"crash {out.paint('✗', 'bold red')}  {crash}")
    write_verdict(out, result.check)
    for shortfall in result.shortfalls:
        out.line(f"proves too little {out.paint('?', 'yellow')}  {shortfall}")
    if result.is_caught:
        out.line(f"the bug    {PLANTED_BUGS[result.bug].what}")
        explanation = textwrap.wrap(SCHEDULES[result.bug].explanation, TEXT_COLUMNS)
        out.lines(f"  {line}" for line in explanation)
        out.line("control    " + suggest("check run", break_=result.bug, control=True))
    out.line(f"run saved  {directory}")
    if _exit_code(result) == EXIT_CHECK_FAILED:
        out.line("see it     " + suggest("dashboard export failed.html --values", from_=directory))
