"""`zraft doctor`: check this machine and your clusters, and examine what is left of a lost one.

Without arguments it checks the environment and every cluster of this user. With directories, of
members or of whole clusters, it compares their logs and reports the longest one, what may be lost,
and what cannot be determined. It changes nothing; only `--new-cluster` creates a cluster
(`zraft.cluster.backup.recovery`).
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from datetime import datetime
from pathlib import Path
from typing import TYPE_CHECKING

import typer

from zraft.advice import Text, suggest
from zraft.cli.errors import EXIT_CHECK_FAILED, EXIT_OK
from zraft.cli.options import CommandContext, command
from zraft.cli.output import Output, join_and
from zraft.cli.parameters import argument, option, switch
from zraft.errors import ControlError
lazy from zraft.cli.commands.doctor.recovery import recover_cluster, report_replay
lazy from zraft.cluster.backup.recovery.survivors import (
    compare_directories,
    has_diverged,
    rivals_text,
)
lazy from zraft.cluster.doctor.checkup import Check
lazy from zraft.cluster.doctor.reports import (
    CheckRow,
    Checkup,
    LostCluster,
    check_installation,
    examine,
)

if TYPE_CHECKING:
    from zraft.storage.survivors import SurvivorComparison

app = typer.Typer(add_completion=False, rich_markup_mode=None)

MARKS = {"ok": ("✓", "green"), "warn": ("!", "yellow"), "error": ("✗", "red")}


@command(
    app,
    "doctor",
    examples=[
        "zraft doctor",
        "zraft doctor --json",
        "zraft doctor /old/n1 /old/n2",
        "zraft doctor /old/n1 --new-cluster rescued -n 3 --accept-loss",
        "zraft doctor ~/.local/state/zraft/default --replay",
    ],
)
def doctor(
    run: CommandContext,
    directories: list[str] | None = argument(
        "[DIR...]", "Data directories of a cluster that lost its quorum.", default=None
    ),
    new_cluster: str | None = option("NAME", "Create a new cluster from the longest log in DIR…"),
    nodes: int | None = option("N", "Number of nodes of the new cluster (default: 5).", names="-n"),
    accept_loss: bool = switch("Create it even if acknowledged writes may be lost."),
    replay: bool = switch("Replay the log in DIR…, and name the entries that stop the nodes."),
    skip: list[int] | None = option(
        "INDEX",
        "Leave this command or migration out of the new cluster; may be repeated.",
        names="--skip-entry",
        min=1,
    ),
) -> int:
    """Check this machine and your clusters. With DIR…, examine what is left of a lost cluster.

    Exit 8 if something is wrong, or if acknowledged writes may be lost.
    """
    if new_cluster is not None:
        if replay:
            raise ControlError(
                "--replay and --new-cluster contradict each other",
                why="--replay changes nothing",
                try_="--replay first; it prints the command that creates the new cluster",
            )
        if not directories:
            raise ControlError(
                "--new-cluster needs the data directories of the lost cluster",
                try_=suggest("doctor /old/n1 /old/n2 --new-cluster rescued -n 3"),
            )
        found = _compare_given(run, directories)
        return recover_cluster(
            run, found, new_cluster, nodes=nodes, accept_loss=accept_loss, skip=skip or ()
        )
    if nodes is not None or accept_loss or skip:
        raise ControlError("--nodes, --accept-loss and --skip-entry need --new-cluster NAME")
    if replay:
        if not directories:
            raise ControlError(
                "--replay needs the directory of a cluster or of a node",
                try_=suggest("doctor", run.directory, replay=True, cluster=""),
            )
        return report_replay(run, _compare_given(run, directories), directories)
    if directories:
        lost = examine(found := _compare_given(run, directories))
        run.out.result(lost, lambda: _print_lost(lost, found, run.out))
        return EXIT_OK if lost.ok else EXIT_CHECK_FAILED
    checks = check_installation(run.environ, run.out)

    def human() -> None:
        for one in checks:
            run.out.line(_check_text(one, run.out, f" [{one.problem.code}]" if one.problem else ""))

    run.out.result(checkup := Checkup.of(checks), human)
    return EXIT_OK if checkup.ok else EXIT_CHECK_FAILED


def _check_text(check: Check | CheckRow, out: Output, code: str = "") -> Text:
    title = f"{check.name}: " if check.name.startswith("cluster") else ""
    advice = " → " + check.try_ if check.try_ else ""
    return f"{out.paint(*MARKS[check.verdict])} {title}{check.says}{code}" + advice


def _compare_given(run: CommandContext, given: Sequence[str]) -> SurvivorComparison:
    comparison, left_out = compare_directories([Path(text) for text in given])
    if left_out:
        run.out.message(f"left out, as the data of replaced members: {join_and(left_out)}")
    return comparison


def _print_lost(lost: LostCluster, found: SurvivorComparison, out: Output) -> None:
    rows = []
    for one, survivor in zip(lost.members, found.survivors, strict=True):
        note = "best" if survivor is found.best else ""
        if one.damage is not None:
            note += f" {'' if survivor.is_rolled_back else 'damaged: '}{one.damage.what}"
        elif one.torn is not None:
            note += " torn end, never acknowledged"
        last = f"{one.last_index} (term {one.last_term})"
        written = f"{datetime.fromisoformat(one.last_written):%Y-%m-%d %H:%M:%S}Z"
        rows.append([one.name, str(one.term), last, written, note.strip()])
    out.table(["NODE", "TERM", "LAST", "WRITTEN", "NOTE"], rows)
    for mark, text in (_verdict(lost, found), *_remarks(lost)):
        out.line(f"{out.paint(*MARKS[mark])} {text}")
    for check in lost.state_files:
        out.line(_check_text(check, out))


def _verdict(lost: LostCluster, found: SurvivorComparison) -> tuple[str, str]:
    """Return a mark, and whether acknowledged writes are lost."""
    if lost.has_quorum:
        if any(check.verdict == "error" for check in lost.state_files):
            return "warn", "a majority of the voters has its log, but see the state's files"
        if diverged := sorted(one.member.name for one in found.survivors if has_diverged(one)):
            return "warn", (
                f"a majority of the voters has its log, but {join_and(diverged)} stopped with"
                " another state; if the others are no majority, add: --new-cluster rescued -n 1"
                " --accept-loss"
            )
        return "ok", "a majority of the voters is here: start the cluster; nothing is lost"
    if lost.rivals:
        return "error", f"there are two histories: {rivals_text(found)}"
    last, electorate = lost.last_index, found.configuration.electorate
    if lost.known_index > last:
        text = f"entries up to {lost.known_index} were committed; those after {last} are lost"
        return "error", f"{text}, and perhaps later ones"
    gone = f"{len(lost.missing)} of {len(electorate)} voters are missing ({join_and(lost.missing)})"
    voters = (one for one in found.survivors if one.member.member_id in electorate)
    if unfit := sorted(one.member.name for one in voters if one.log.damage is not None):
        damaged = f"{join_and(unfit)} {'has' if len(unfit) == 1 else 'have'} lost data"
        gone = f"{gone}, {damaged}" if lost.missing else damaged
    if not lost.may_be_lost:
        return "ok", f"{gone}, too few to commit anything alone: no acknowledged write is lost"
    if len(electorate) == 1:
        return "error", f"{gone}: writes after index {last} may be lost; their number is unknown"
    of = " of the old or the new voters" if found.configuration.outgoing else ""
    text = f"writes after index {last} that only they acknowledged are lost"
    return "error", f"{gone}, and they are a majority{of}: {text}; their number is unknown"


def _remarks(lost: LostCluster) -> Iterator[tuple[str, str]]:
    if not lost.rivals:
        if certain := max(lost.certain_index, lost.shared_index if lost.has_quorum else 0):
            yield "ok", f"certainly committed: everything up to index {certain}"
        first, last = max(lost.shared_index, lost.certain_index) + 1, lost.last_index
        if first <= last:
            which = f"entry {last}" if first == last else f"entries {first} to {last}"
            yield (
                "warn",
                f"{which} may never have been committed; recovery would keep what is there",
            )
    for other in lost.contradictions:
        never = "" if lost.rivals else "; those entries were never committed"
        yield "warn", f"{other.name} differs from index {other.from_index} on{never}"
    for one in lost.members:
        if one.damage is not None:
            yield "warn", f"{one.name} will not start: {one.damage.what}: {one.damage.why}"
