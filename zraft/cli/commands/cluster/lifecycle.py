"""`zraft cluster list | wait | down`: list, wait for and stop clusters.

`zraft.cluster.control` does the work. This module reads flags, asks for confirmation before it
deletes anything, and prints the result.
"""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Annotated, Any

import typer

from zraft.advice import Advice, suggest
from zraft.cli.commands.cluster.group import UP_TIMEOUT_MS, app
from zraft.cli.commands.cluster.status import report_strays
from zraft.cli.confirm import confirm
from zraft.cli.durations import format_ms
from zraft.cli.errors import EXIT_OK
from zraft.cli.options import CommandContext, command
from zraft.cli.output import Cell, join_and
from zraft.cli.render.tables import print_fitted
from zraft.cli.render.up import home_short
from zraft.errors import NotRunning

if TYPE_CHECKING:
    from zraft.cluster.control import DownResult


# ---------------------------------------------------------------------------------------- list


@command(app, "cluster list", examples=["zraft cluster list", "zraft cluster list --json"])
def list_(run: CommandContext) -> int:
    """List your clusters."""
    from zraft.cluster.control import Cluster, leadership, list_clusters

    clusters: list[dict[str, Any]] = []
    for summary in list_clusters(run.environ):
        found = None
        if summary.up:
            cluster = Cluster.open(summary.name, run.environ)
            statuses = cluster.statuses(timeout_ms=500)
            found = leadership(statuses)
            answering = [statuses.get(node.name) is not None for node in cluster.file.elsewhere]
            summary = summary.with_other_hosts(answering)
        clusters.append(
            {
                "name": summary.name,
                "nodes": summary.nodes,
                "leader": found.leader if found else None,
                "term": found.term if found else None,
                "up": summary.up,
                "state": summary.state,
                "dir": summary.directory,
                "error": summary.error,
            }
        )

    def human() -> None:
        if not clusters:
            run.out.message("no clusters yet; create one: " + suggest("cluster up -n 5"))
            return
        rows: list[list[Cell]] = [
            [
                entry["name"],
                str(entry["nodes"]),
                entry["leader"] or "–",
                str(entry["term"] or "–"),
                "–" if entry["state"] == "elsewhere" else f"{entry['up']}/{entry['nodes']}",
                entry["state"] + (f": {entry['error']}" if entry["error"] else ""),
                home_short(entry["dir"]),
            ]
            for entry in clusters
        ]
        columns = ("CLUSTER", "NODES", "LEADER", "TERM", "UP", "STATE", "DIR")
        print_fitted(run.out, columns, rows, drop=("NODES", "DIR"), wrap="STATE")

    run.out.result({"schema": "zraft.cluster.list/1", "ok": True, "clusters": clusters}, human)
    return EXIT_OK


# ---------------------------------------------------------------------------------------- wait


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
    from zraft.cluster.control import Cluster, check_conditions

    wanted = conditions or ["leader"]
    cluster = Cluster.open(run.cluster, run.environ)
    check_conditions(wanted, len(cluster.file.names))
    with run.out.working(f"waiting for {', '.join(wanted)}"):
        result = cluster.wait_for(wanted, timeout_ms=run.timeout_ms(UP_TIMEOUT_MS))
    document = {
        "schema": "zraft.cluster.wait/1",
        "ok": True,
        "conditions": wanted,
        "leader": result.leader,
        "term": result.term,
        "elapsed_ms": result.elapsed_ms,
    }
    leader = f"leader {result.leader} (term {result.term})" if result.leader else "no leader"
    text = f"{', '.join(wanted)} after {format_ms(result.elapsed_ms)}: {leader}"
    run.out.result(document, lambda: run.out.message(text))
    return EXIT_OK


# --------------------------------------------------------------------------------------- down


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
    from zraft.cluster.control import Cluster, clean_up, forget_missing
    from zraft.cluster.lifecycle.aliases import owner_of
    from zraft.cluster.provision.service import is_stop_after_reload
    from zraft.topology.paths import missing_target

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
    if here and not purge and is_stop_after_reload(cluster.directory, run.environ):
        run.out.message("systemd is replacing the supervisor; the nodes keep running")
        return EXIT_OK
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
    from zraft.transport.control import error_of

    is_missing = not (result.purged or os.path.lexists(result.directory))
    document = {
        "schema": "zraft.cluster.down/1",
        "ok": not result.foreign and not result.failures,
        "cluster": result.name,
        "dir": result.directory,
        "was_running": result.was_running,
        "stopped": result.stopped,
        "killed": result.killed,
        "foreign": result.foreign,
        "lost": result.lost,
        "purged": result.purged,
        "alias_of": result.alias_of or None,
        "warnings": result.warnings,
        "failures": {host: failure.message for host, failure in result.failures.items()},
        "elapsed_ms": result.elapsed_ms,
    }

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
            run.out.line(
                f"Data   kept in {home_short(result.directory)}      start again: "
                + suggest("cluster up")
                + "   delete: "
                + delete
            )

    run.out.result(document, human)
    for warning in result.warnings if result.lost else ():  # also with --quiet or --json
        run.out.warning(warning)
    if result.failures:
        raise error_of(next(iter(result.failures.values())))
    return EXIT_OK
