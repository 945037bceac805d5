"""`zraft check run`: real processes under random faults, or with the planted bug of `--break`."""

import textwrap
from functools import partial
from pathlib import Path
from typing import Any

import msgspec

from zraft.advice import suggest
from zraft.cli.commands.check.verdict import EXIT_OF, verdict_document, write_verdict
from zraft.cli.errors import EXIT_CHECK_FAILED, EXIT_INCONCLUSIVE, EXIT_OK
from zraft.cli.options import CommandContext
from zraft.cli.output import Output, document_of, plural
from zraft.errors import ControlError, did_you_mean
from zraft.system.interrupts import exit_on_signals
from zraft.testing.broken.runner import BrokenResult, run_broken
from zraft.testing.broken.schedules import SCHEDULES
from zraft.testing.broken.stage import Step
from zraft.testing.checker.counterexample import describe_operation
from zraft.testing.live.directory import run_directory
from zraft.testing.live.loads.load import Counts
from zraft.testing.live.runner import RunProgress, RunResult, RunSpec, run_check
from zraft.testing.planted_bugs.catalog import PLANTED_BUGS
from zraft.text import printable

FIXED_BY_THE_SCHEDULE = ("nemesis", "time", "clients", "seed", "keys", "nodes", "workload", "etcd")
TEXT_COLUMNS = 96


def check_live(run: CommandContext, spec: RunSpec, root: Path) -> int:
    """Run a workload, save it below `root`, write the verdict; return the exit code."""
    out = run.out
    with exit_on_signals(), run_directory(root, spec.workload, spec.seed) as directory:
        out.message(f"{_describe(spec)}, saved in {directory}")
        result = run_check(spec, directory, run.environ, partial(_show_progress, out))
    code = EXIT_CHECK_FAILED if result.stalls else _exit_code(result)
    faults = {kind: result.faults[kind] for kind in spec.nemeses}
    document = _document("zraft.check.run/1", result, code, directory) | {
        "spec": msgspec.to_builtins(result.spec),
        "counts": msgspec.to_builtins(result.counts),
        "faults": faults,
        "leader_changes": result.leader_changes,
        "stalls": result.stalls,
    }

    def human() -> None:
        injected = ", ".join(f"{count} {kind}" for kind, count in faults.items())
        out.line(
            f"operations: {_counts_text(result.counts)}; faults: {injected or 'none'}; "
            f"{plural(result.leader_changes, 'leader change')}"
        )
        _write_failures(out, "crash", result.crashes)
        _write_failures(out, "no progress", result.stalls)
        write_verdict(out, result.check)
        if spec.breaks_clocks and spec.workload not in {"register", "threads"}:
            out.line("clock faults end leases early, so locks and jobs were judged by their tokens")
        _write_directory(out, code, directory)
        _write_shortfalls(out, result.shortfalls)

    out.result(document, human)
    return code


def _describe(spec: RunSpec) -> str:
    faults = ", ".join(spec.nemeses) or "no faults"
    clients = plural(spec.clients, "etcd client" if spec.etcd else "client")
    return (
        f"check run: {plural(spec.nodes, 'node')}, {clients}, {faults}, "
        f"{spec.time_ms / 1000:g}s, seed {spec.seed}"
    )


def _show_progress(out: Output, step: RunProgress) -> None:
    seconds = step.at_ms // 1000
    at = f"t={seconds // 60:02d}:{seconds % 60:02d}"
    out.message(f"{at}  {step.what or '':<42}  {_counts_text(step.counts)}".rstrip())


def _counts_text(counts: Counts) -> str:
    return f"{counts.ok} ok, {counts.fail} failed, {counts.unknown} unknown"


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
    out, code, explanation = run.out, _exit_code(result), SCHEDULES[bug].explanation
    document = _document("zraft.check.break/1", result, code, directory) | {
        "bug": bug,
        "control": is_control,
        "caught": result.is_caught,
        "explanation": explanation if result.is_caught else None,
    }

    def human() -> None:
        _write_failures(out, "crash", result.crashes)
        write_verdict(out, result.check)
        _write_shortfalls(out, result.shortfalls)
        if result.is_caught:
            out.line(f"the bug    {PLANTED_BUGS[bug].what}")
            out.lines(f"  {line}" for line in textwrap.wrap(explanation, TEXT_COLUMNS))
            out.line("control    " + suggest("check run", break_=bug, control=True))
        _write_directory(out, code, directory)

    out.result(document, human)
    return code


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


def _exit_code(result: RunResult | BrokenResult) -> int:
    if result.crashes:
        return EXIT_CHECK_FAILED
    return EXIT_OF[result.check.verdict] or (EXIT_INCONCLUSIVE if result.shortfalls else EXIT_OK)


def _document(
    schema: str, result: RunResult | BrokenResult, code: int, path: Path
) -> dict[str, Any]:
    return document_of(
        schema,
        ok=code == EXIT_OK,
        directory=str(path),
        crashes=result.crashes,
        shortfalls=result.shortfalls,
        check=verdict_document(result.check),
    )


def _write_failures(out: Output, label: str, failures: list[str]) -> None:
    out.lines(f"{label} {out.paint('✗', 'bold red')}  {one}" for one in failures)


def _write_shortfalls(out: Output, shortfalls: list[str]) -> None:
    out.lines(f"proves too little {out.paint('?', 'yellow')}  {one}" for one in shortfalls)


def _write_directory(out: Output, code: int, directory: Path) -> None:
    out.line(f"run saved  {directory}")
    if code == EXIT_CHECK_FAILED:
        export = suggest("dashboard export failed.html --values", from_=directory, cluster="")
        out.line("see it     " + export)
