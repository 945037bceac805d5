"""`zraft doctor`: check this machine and your clusters, and examine what is left of a lost one.

Without arguments it checks the environment and every cluster of this user. With directories, of
members or of whole clusters, it compares their logs and reports the longest one, what may be lost,
and what cannot be determined. It changes nothing; only `--new-cluster` creates a cluster
(`zraft.cluster.backup.recovery`).
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import msgspec
import typer

from zraft.advice import suggest
from zraft.cli.errors import EXIT_CHECK_FAILED, EXIT_OK
from zraft.cli.options import CommandContext, command
from zraft.cli.output import Output, join_and
from zraft.errors import ControlError

if TYPE_CHECKING:
    from zraft.cluster.doctor.checkup import Check
    from zraft.storage.survivors import Survivor, SurvivorComparison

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
    directories: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="[DIR...]", help="Data directories of a cluster that lost its quorum."
        ),
    ] = None,
    new_cluster: Annotated[
        str | None,
        typer.Option(
            "--new-cluster",
            metavar="NAME",
            help="Create a new cluster from the longest log in DIR…",
        ),
    ] = None,
    nodes: Annotated[
        int | None,
        typer.Option(
            "--nodes", "-n", metavar="N", help="Number of nodes of the new cluster (default: 5)."
        ),
    ] = None,
    accept_loss: Annotated[
        bool,
        typer.Option("--accept-loss", help="Create it even if acknowledged writes may be lost."),
    ] = False,
    replay: Annotated[
        bool,
        typer.Option(
            "--replay", help="Replay the log in DIR…, and name the entries that stop the nodes."
        ),
    ] = False,
    skip: Annotated[
        list[int] | None,
        typer.Option(
            "--skip-entry",
            metavar="INDEX",
            min=1,
            help="Leave this command or migration out of the new cluster; may be repeated.",
        ),
    ] = None,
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
        from zraft.cli.commands.doctor.recovery import recover_cluster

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
        from zraft.cli.commands.doctor.replay import report_replay

        return report_replay(run, _compare_given(run, directories), directories)
    if directories:
        return _examine(run, directories)
    return _check_installation(run)


def _check_installation(run: CommandContext) -> int:
    """Check this machine and every cluster of this user."""
    from zraft.cluster.doctor.environment import check_clusters, check_environment
    from zraft.cluster.doctor.state_files import check_state_files, lacks_files, local_members

    with run.out.working("measuring the disk"):
        checks = [*check_environment(run.environ), *check_clusters(run.environ)]
    with run.out.working("reading the state's files"):
        for directory in local_members(run.environ):
            for check in check_state_files([directory]):
                # Deleted tables open as empty ones, which pass the scan.
                if check.verdict != "ok" or not lacks_files(directory, checks):
                    checks.append(check)
    wrong = any(check.verdict == "error" for check in checks)
    document = {
        "schema": "zraft.doctor/1",
        "ok": not wrong,
        "checks": [_check_document(one, run.out) for one in checks],
        "problems": [
            {"cluster": one.name.removeprefix("cluster "), **msgspec.to_builtins(one.problem)}
            for one in checks
            if one.problem is not None
        ],
    }
    run.out.result(document, lambda: _print_checks(checks, run.out))
    return EXIT_CHECK_FAILED if wrong else EXIT_OK


def _check_document(one: Check, out: Output) -> dict[str, Any]:
    return {
        "name": one.name,
        "verdict": one.verdict,
        "says": one.says,
        "try": out.render(one.try_) or None,
    }


def _print_checks(checks: Sequence[Check], out: Output) -> None:
    for check in checks:
        mark, style = MARKS[check.verdict]
        title = f"{check.name}: " if check.name.startswith("cluster") else ""
        code = "" if check.problem is None else f" [{check.problem.code}]"
        advice = " → " + check.try_ if check.try_ else ""
        out.line(f"{out.paint(mark, style)} {title}{check.says}{code}" + advice)


# --------------------------------------------------------------------------- a cluster that is lost


def _examine(run: CommandContext, given: Sequence[str]) -> int:
    from zraft.cluster.doctor.state_files import check_state_files

    comparison = _compare_given(run, given)
    document = finding_document(comparison)
    checks = [*check_state_files(one.member.directory for one in comparison.survivors)]
    document["state_files"] = [_check_document(one, run.out) for one in checks]
    has_whole_files = all(check.verdict != "error" for check in checks)
    document["ok"] &= has_whole_files

    def human() -> None:
        _print_finding(comparison, run.out, has_whole_files=has_whole_files)
        _print_checks(checks, run.out)

    run.out.result(document, human)
    return EXIT_OK if document["ok"] else EXIT_CHECK_FAILED


def _compare_given(run: CommandContext, given: Sequence[str]) -> SurvivorComparison:
    from zraft.cluster.backup.recovery.survivors import compare_directories

    comparison, left_out = compare_directories([Path(text) for text in given])
    if left_out:
        run.out.message(f"left out, as the data of replaced members: {join_and(left_out)}")
    return comparison


def finding_document(comparison: SurvivorComparison) -> dict[str, Any]:
    """Return what is known about a lost cluster, for programs."""
    best, names = comparison.best, _names(comparison)
    return {
        "schema": "zraft.doctor.survivors/1",
        "ok": not comparison.may_be_lost,
        "cluster": best.member.cluster,
        "cluster_id": f"{best.member.cluster_id:016x}",
        "best": best.member.name,
        "last_index": best.last_id.index,
        "last_term": best.last_id.term,
        "members": [_survivor_document(one) for one in comparison.survivors],
        "voters": [names[member] for member in comparison.configuration.voters],
        "missing": sorted(names[member] for member in comparison.missing),
        "has_quorum": comparison.has_quorum,
        "may_be_lost": comparison.may_be_lost,
        "certain_index": comparison.certain_index,
        "shared_index": comparison.shared_index,
        "known_index": comparison.known_index,
        "rivals": [one.member.name for one in comparison.rivals],
        "contradictions": [
            {"name": name, "from_index": index} for name, index in comparison.contradictions
        ],
    }


def _survivor_document(one: Survivor) -> dict[str, Any]:
    log = one.log
    return {
        "name": one.member.name,
        "member_id": f"{one.member.member_id:016x}",
        "directory": str(one.member.directory),
        "term": log.hard_state.term,
        "first_index": log.entries.first_index,
        "last_index": one.last_id.index,
        "last_term": one.last_id.term,
        "snapshot_index": 0 if one.snapshot is None else one.snapshot.index,
        "last_written": _last_written(one).isoformat(),
        "torn": None if log.torn is None else log.torn._asdict(),
        "damage": None if log.damage is None else log.damage._asdict(),
    }


def _names(comparison: SurvivorComparison) -> Mapping[int, str]:
    known = {member_id: name for name, member_id in comparison.best.member.members}
    known |= {one.member.member_id: one.member.name for one in comparison.survivors}
    known |= {member.member_id: member.name for member in comparison.configuration.members}
    members = [*comparison.configuration.electorate, *comparison.missing]
    return {member: known.get(member, f"{member:016x}") for member in members} | known


def _last_written(one: Survivor) -> datetime:
    """Return when the log was last written, by the wall clock of the machine that wrote it."""
    times = [path.stat().st_mtime for path in one.member.wal_directory.glob("*.wal")]
    return datetime.fromtimestamp(max(times, default=0), UTC)


def _print_finding(comparison: SurvivorComparison, out: Output, *, has_whole_files: bool) -> None:
    rows = []
    for one in comparison.survivors:
        log = one.log
        note = "best" if one is comparison.best else ""
        if log.damage is not None:
            kind = "" if one.is_rolled_back else "damaged: "
            note = f"{note} {kind}{log.damage.what}".strip()
        elif log.torn is not None:
            note = f"{note} torn end, never acknowledged".strip()
        last = f"{one.last_id.index} (term {one.last_id.term})"
        cells = [one.member.name, str(log.hard_state.term), last]
        rows.append([*cells, f"{_last_written(one):%Y-%m-%d %H:%M:%S}Z", note])
    out.table(["NODE", "TERM", "LAST", "WRITTEN", "NOTE"], rows)
    for mark, text in findings_in_words(comparison, has_whole_files=has_whole_files):
        out.line(f"{out.paint(*MARKS[mark])} {text}")


def findings_in_words(
    comparison: SurvivorComparison, *, has_whole_files: bool = True
) -> list[tuple[str, str]]:
    """Return what the comparison means, as lines with a verdict each."""
    from zraft.cluster.backup.recovery.survivors import has_diverged, rivals_text

    best, names = comparison.best, _names(comparison)
    last = best.last_id.index
    electorate = comparison.configuration.electorate
    lines = []
    missing = sorted(names[member] for member in comparison.missing)
    gone = f"{len(missing)} of {len(electorate)} voters are missing ({join_and(missing)})"
    if unfit := sorted(
        one.member.name
        for one in comparison.survivors
        if one.log.damage is not None and one.member.member_id in electorate
    ):
        damaged = f"{join_and(unfit)} {'has' if len(unfit) == 1 else 'have'} lost data"
        gone = f"{gone}, {damaged}" if missing else damaged
    diverged = sorted(one.member.name for one in comparison.survivors if has_diverged(one))
    if comparison.has_quorum and not has_whole_files:
        lines.append(("warn", "a majority of the voters has its log, but see the state's files"))
    elif comparison.has_quorum and diverged:
        text = (
            f"a majority of the voters has its log, but {join_and(diverged)} stopped with another"
            " state; if the others are no majority, add: --new-cluster rescued -n 1 --accept-loss"
        )
        lines.append(("warn", text))
    elif comparison.has_quorum:
        lines.append(("ok", "a majority of the voters is here: start the cluster; nothing is lost"))
    elif comparison.rivals:
        lines.append(("error", f"there are two histories: {rivals_text(comparison)}"))
    elif comparison.known_index > last:
        text = f"entries up to {comparison.known_index} were committed; those after {last} are lost"
        lines.append(("error", f"{text}, and perhaps later ones"))
    elif comparison.may_be_lost and len(electorate) == 1:
        text = f"{gone}: writes after index {last} may be lost; their number is unknown"
        lines.append(("error", text))
    elif comparison.may_be_lost:
        of = " of the old or the new voters" if comparison.configuration.outgoing else ""
        text = (
            f"{gone}, and they are a majority{of}: writes after index"
            f" {last} that only they acknowledged are lost; their number is unknown"
        )
        lines.append(("error", text))
    else:
        text = f"{gone}, too few to commit anything alone: no acknowledged write is lost"
        lines.append(("ok", text))
    certain = max(comparison.certain_index, comparison.shared_index if comparison.has_quorum else 0)
    if certain and not comparison.rivals:
        lines.append(("ok", f"certainly committed: everything up to index {certain}"))
    if last > comparison.shared_index and not comparison.rivals:
        first = max(comparison.shared_index, comparison.certain_index) + 1
        if first <= last:
            which = f"entry {last}" if first == last else f"entries {first} to {last}"
            text = f"{which} may never have been committed; recovery would keep what is there"
            lines.append(("warn", text))
    for name, index in comparison.contradictions:
        never = "" if comparison.rivals else "; those entries were never committed"
        lines.append(("warn", f"{name} differs from index {index} on{never}"))
    for one in comparison.survivors:
        if (damage := one.log.damage) is not None:
            lines.append(("warn", f"{one.member.name} will not start: {damage.what}: {damage.why}"))
    return lines
