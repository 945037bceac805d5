"""`zraft cluster restart`: restart nodes one by one without losing the quorum, or all together."""

from __future__ import annotations

import sys
from contextlib import closing
from typing import TYPE_CHECKING, Annotated, Any

import typer

from zraft.advice import Text, suggest
from zraft.cli.commands.cluster.group import app
from zraft.cli.commands.config import warn_of_unused_settings
from zraft.cli.commands.node.lifecycle import raise_failures
from zraft.cli.durations import format_ms
from zraft.cli.errors import EXIT_OK
from zraft.cli.options import CommandContext, command
from zraft.errors import ControlError
from zraft.transport.deadlines import IdleTimeout

if TYPE_CHECKING:
    from zraft.cluster.control import RestartEvent, RestartResult
    from zraft.protocol.supervisor import ActionResult

TIMEOUT_MS = IdleTimeout(300_000)
LONG_WAIT_MS = 3_000  # longer than an election


@command(
    app,
    "cluster restart",
    examples=["zraft cluster restart", "zraft cluster restart --all-at-once"],
)
def restart(
    run: CommandContext,
    rolling: Annotated[
        bool,
        typer.Option(
            "--rolling", help="Restart one node after the other, the leader last (default)."
        ),
    ] = False,
    at_once: Annotated[
        bool,
        typer.Option(
            "--all-at-once",
            help="Kill all nodes with SIGKILL, then start them: a test of durability.",
        ),
    ] = False,
) -> int:
    """Restart all nodes while the cluster keeps serving requests.

    They restart one after the other: each must have caught up before the next one stops. The leader
    hands over first. Nodes that you stopped stay down. If a host cannot import your classes, no
    node is stopped.
    """
    from zraft.cluster.lifecycle.environments import new_supervisor_warnings

    if rolling and at_once:
        raise ControlError(
            "--rolling and --all-at-once exclude each other", try_=suggest("cluster restart")
        )
    for warning in new_supervisor_warnings(run.directory, run.cluster_file()):
        run.out.early_warning(warning)
    code = _all_at_once(run) if at_once else _rolling(run)
    warn_of_unused_settings(run)
    _warn_of_other_environment(run)
    return code


def _warn_of_other_environment(run: CommandContext) -> None:
    from zraft.cluster.connect.view import ClusterView
    from zraft.cluster.lifecycle.environments import is_elsewhere

    with closing(ClusterView(run.directory, run.cluster_file(), run.environ)) as view:
        hello = view.supervisor()
    if hello is not None and is_elsewhere(hello):
        run.out.warning(
            f"this host's nodes run in {hello.environment}, not in {sys.prefix}; to move"
            " them: " + suggest("cluster up") + ", then restart them again"
        )


def _rolling(run: CommandContext) -> int:
    from zraft.cluster.control import Cluster
    from zraft.cluster.restart.rolling import RollingRestart

    cluster = Cluster.open(run.cluster, run.environ)
    timeout_ms = run.timeout_ms(TIMEOUT_MS)
    told: set[str] = set()
    rolling = RollingRestart(
        cluster, cluster.act, timeout_ms, lambda event: show_restart_event(run, event, told)
    )
    try:
        with run.out.working("restarting"):
            cluster.check_classes()
            result = rolling.run()
    except KeyboardInterrupt:
        done = [one.name for one in rolling.results]
        run.out.message(
            f"\nrestarted: {' '.join(done) or 'none'}; not yet restarted:"
            f" {' '.join(rolling.left) or 'none'}. No node stays down. Restart the"
            " others: " + suggest("node restart NAME")
        )
        raise
    run.out.result(restart_document(result, rolling=True), lambda: _print(run, result))
    raise_failures(result.results)
    return EXIT_OK


def _all_at_once(run: CommandContext) -> int:
    from zraft.cluster.control import Cluster

    cluster = Cluster.open(run.cluster, run.environ)
    with run.out.working("restarting all nodes at once"):
        result = cluster.restart(rolling=False, timeout_ms=run.timeout_ms(TIMEOUT_MS))
    run.out.result(restart_document(result, rolling=False), lambda: _print(run, result))
    raise_failures(result.results)
    return EXIT_OK


def show_restart_event(run: CommandContext, event: RestartEvent, told: set[str]) -> None:
    """Print the progress of a rolling restart. `told` has the nodes whose wait was printed."""
    match event.kind:
        case "waiting":
            run.out.progress(f"waiting: {event.message}")  # only a terminal shows this
            if (event.elapsed_ms or 0) < LONG_WAIT_MS or event.name in told:
                return
            told.add(event.name)
            text: Text = f"  waiting: {event.message}; see " + suggest("cluster status")
        case "stopping":
            run.out.progress(f"restarting {event.name}")
            return
        case "transferred":
            took = "" if event.handover_ms is None else f" in {event.handover_ms}ms"
            text = f"  {event.name} handed over to {event.leader} (term {event.term}){took}"
        case "not-transferred":
            text = f"  {event.name} could not hand over: {event.message}"
        case "caught-up":
            took = "" if event.elapsed_ms is None else f" in {format_ms(event.elapsed_ms)}"
            text = f"  ✓ {event.name} restarted, caught up{took}"
    if not run.out.machine:
        run.out.message(text)


def restart_document(result: RestartResult, *, rolling: bool) -> dict[str, Any]:
    """Return the document of a restart."""
    done = _restarted(result)
    return {
        "schema": "zraft.cluster.restart/1",
        "ok": all(one.failure is None for one in result.results) and not result.left,
        "rolling": rolling,
        "restarted": [one.name for one in done],
        "left": result.left,
        "leader": result.leader,
        "term": result.term,
        "handovers_ms": result.handovers_ms,
        "elapsed_ms": result.elapsed_ms,
        "nodes": [
            {"name": one.name, "pid": one.pid, "incarnation": one.incarnation} for one in done
        ],
    }


def _restarted(result: RestartResult) -> list[ActionResult]:
    """Return the results of the nodes that run again, also if their etcd gateway does not."""
    return [one for one in result.results if one.failure is None or one.changed]


def _print(run: CommandContext, result: RestartResult) -> None:
    names = " ".join(one.name for one in _restarted(result))
    handed = "".join(f", handed over in {took}ms" for took in result.handovers_ms)
    run.out.line(
        f"restarted {names or 'no node'} in {format_ms(result.elapsed_ms)}{handed}; "
        f"leader {result.leader or 'none'} in term {result.term or '–'}"
    )
