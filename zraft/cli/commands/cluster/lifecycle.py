"""`zraft cluster list | wait | down`: list, wait for and stop clusters.

`zraft.cluster.control` does the work. This module reads flags, asks for confirmation before it
deletes anything, and prints the result.
"""

import os
from typing import Annotated

import typer

from zraft.advice import Advice, suggest
from zraft.cli.commands.cluster.group import UP_TIMEOUT_MS, app
from zraft.cli.commands.cluster.status import report_strays
from zraft.cli.commands.cluster.up_report import home_short
from zraft.cli.confirm import confirm
from zraft.cli.durations import format_ms
from zraft.cli.errors import EXIT_OK
from zraft.cli.options import CommandContext, command
from zraft.cli.output import Cell, join_and
from zraft.cli.shared.tables import print_fitted
from zraft.errors import NotRunning
lazy from zraft.cluster.control import Cluster, DownResult, clean_up, forget_missing
lazy from zraft.cluster.lifecycle.aliases import owner_of
lazy from zraft.cluster.lifecycle.listing import survey_clusters
lazy from zraft.topology.paths import missing_target
lazy from zraft.transport.control import error_of


@command(app, "cluster list", examples=["zraft cluster list", "zraft cluster list --json"])
def list_(run: CommandContext) -> int:
    """List your clusters."""
    result = survey_clusters(run.environ)

    def human() -> None:
        if not result.clusters:
            run.out.message("no clusters yet; create one: " + suggest("cluster up -n 5"))
            return
        rows: list[list[Cell]] = [
            [
                one.name,
                str(one.nodes),
                one.leader or "–",
                str(one.term or "–"),
                "–" if one.state == "elsewhere" else f"{one.up}/{one.nodes}",
                one.state + (f": {one.error}" if one.error else ""),
                home_short(one.directory),
            ]
            for one in result.clusters
        ]
        columns = ("CLUSTER", "NODES", "LEADER", "TERM", "UP", "STATE", "DIR")
        print_fitted(run.out, columns, rows, drop=("NODES", "DIR"), wrap="STATE")

    run.out.result(result, human)
    return EXIT_OK


@command(
    app,
    "cluster wait",
    examples=[
        "zraft cluster wait --for leader --for converged --timeout 5s && echo ok",
        "zraft cluster wait --for up=5 --for voters=5",
        "zraft cluster wait --for learner-caught-up=n6",
    ],
)
def wait(
    run: CommandContext,
    conditions: Annotated[
        list[str] | None,
        typer.Option(
            "--for",
            metavar="CONDITION",
            help="leader, quorum, etcd, converged, up=5, voters=5 … You can repeat this option.",
        ),
    ] = None,
) -> int:
    """Wait until all conditions hold at the same time. Exit 6 on timeout."""
    wanted = conditions or ["leader"]
    cluster = Cluster.open(run.cluster, run.environ)
    with run.out.working(f"waiting for {', '.join(wanted)}"):
        result = cluster.wait_for(wanted, timeout_ms=run.timeout_ms(UP_TIMEOUT_MS))
    leader = f"leader {result.leader} (term {result.term})" if result.leader else "no leader"
    text = f"{', '.join(wanted)} after {format_ms(result.elapsed_ms)}: {leader}"
    run.out.result(result, lambda: run.out.message(text))
    return EXIT_OK


@command(
    app,
    "cluster down",
    examples=["zraft cluster down", "zraft cluster down --purge --yes"],
)
def down(
    run: CommandContext,
    now: Annotated[
        bool, typer.Option("--now", help="Kill the nodes instead of stopping them gracefully.")
    ] = False,
    purge: Annotated[bool, typer.Option("--purge", help="Delete the cluster's data, too.")] = False,
    here: Annotated[
        bool, typer.Option("--here", help="Stop only the nodes of this machine.")
    ] = False,
    yes: Annotated[bool, typer.Option("--yes", help="Delete without asking.")] = False,
) -> int:
    """Stop all nodes, on all hosts. Keep the data, unless you pass --purge."""
    delete = suggest("cluster down", here=here, purge=True)  # advice must never reach more hosts
    try:
        cluster = Cluster.open(run.cluster, run.environ)
    except NotRunning:
        if result := clean_up(run.directory, purge=purge):
            return _print_down(run, result, delete, now=now)
        report_strays(run)
        if purge and (lost := missing_target(run.directory)):
            if not yes:  # its disk may only be unmounted
                confirm(run, f"{lost.what}. Forget that cluster", flag="--yes", again=delete)
            return _print_down(run, forget_missing(run.directory), delete, now=now)
        raise
    if purge and not yes:
        hosts = sorted({*cluster.file.hosts.values()})
        where = (
            f"on {join_and(hosts)}" if len(hosts) > 1 and not here else f"in {cluster.directory}"
        )
        what = f'Delete all data of cluster "{cluster.name}" {where}'
        if (owner := owner_of(cluster.link, cluster.file)) != cluster.link:
            name = cluster.file.name if owner is None else owner.name
            what = f'Remove "{cluster.name}", a second name of cluster "{name}"'
        confirm(run, what, flag="--yes", again=delete)
    with run.out.working("stopping"):
        timeout_ms = run.timeout_ms(UP_TIMEOUT_MS)
        result = cluster.down(now=now, purge=purge, here=here, timeout_ms=timeout_ms)
    return _print_down(run, result, delete, now=now)


def _print_down(run: CommandContext, result: DownResult, delete: Advice, *, now: bool) -> int:
    is_missing = not (result.purged or os.path.lexists(result.directory))

    def human() -> None:
        if result.was_running:
            killed = f" (killed: {' '.join(result.killed)})" if result.killed else ""
            names = " ".join([*result.stopped, *result.killed]) or "the supervisor"
            run.out.line(f"Stopped {names}{killed} in {format_ms(result.elapsed_ms)}")
            if {*result.killed} - {*result.lost} and not now:
                run.out.message("warning: a node was killed after supervisor.stop_timeout_s")
        elif not result.failures and not result.alias_of:  # else nodes may well run
            run.out.line(f'Cluster "{result.name}" was not running')
        for name in result.foreign:
            run.out.message(f"warning: another program uses the directory of {name}; left it alone")
        for warning in () if result.lost else result.warnings:
            run.out.message(f"warning: {warning}")
        if result.alias_of:
            run.out.line(f'Removed "{result.name}", a second name of cluster "{result.alias_of}"')
            run.out.line(f"Data   kept in {home_short(result.directory)}")
        elif result.purged:
            run.out.line(f"Data   deleted: {home_short(result.directory)}")
        elif result.lost:
            lost = join_and(result.lost)
            doctor = suggest("doctor")
            run.out.line(f"Data   files of {lost} were lost      see what is left: " + doctor)
        elif result.was_running or not (result.failures or is_missing):
            ways = "start again: " + suggest("cluster up") + "   delete: " + delete
            run.out.line(f"Data   kept in {home_short(result.directory)}      " + ways)

    run.out.result(result, human)
    for warning in result.warnings if result.lost else ():  # also with --quiet or --json
        run.out.warning(warning)
    if result.failures:
        raise error_of(next(iter(result.failures.values())))
    return EXIT_OK
