"""`zraft cluster restart`: restart nodes one by one without losing the quorum, or all together."""

from functools import partial

from zraft.advice import Text, joined, suggest
from zraft.cli.commands.cluster.group import app
from zraft.cli.commands.node.lifecycle import raise_failures
from zraft.cli.durations import format_ms
from zraft.cli.options import CommandContext, command
from zraft.cli.parameters import switch
from zraft.errors import ControlError
from zraft.transport.deadlines import IdleTimeout
lazy from zraft.cluster.control import Cluster, RestartEvent, RestartResult
lazy from zraft.cluster.lifecycle import environments
lazy from zraft.cluster.restart.rolling import RollingRestart, check_not_stopped

TIMEOUT_MS = IdleTimeout(300_000)
LONG_WAIT_MS = 3_000  # longer than an election


@command(
    app,
    "cluster restart",
    examples=["zraft cluster restart", "zraft cluster restart --all-at-once"],
)
def restart(
    run: CommandContext,
    rolling: bool = switch("Restart one node after the other, the leader last (default)."),
    at_once: bool = switch(
        "Kill all nodes with SIGKILL, then start them: a test of durability.", names="--all-at-once"
    ),
) -> None:
    """Restart all nodes while the cluster keeps serving requests.

    They restart one after the other: each must have caught up before the next one stops. The leader
    hands over first. Nodes that you stopped stay down. If a host cannot import your classes, no
    node is stopped.
    """
    if rolling and at_once:
        raise ControlError(
            "--rolling and --all-at-once exclude each other", try_=suggest("cluster restart")
        )
    cluster = Cluster.open(run.cluster, run.environ)
    check_not_stopped(cluster)
    for early in environments.new_supervisor_warnings(run.directory, cluster.file):
        run.out.early_warning(early)
    if at_once:
        with run.out.working("restarting all nodes at once"):
            result = cluster.restart(rolling=False, timeout_ms=run.timeout_ms(TIMEOUT_MS))
    else:
        result = _rolling(run, cluster)
    run.out.result(result, lambda: _print(run, result))
    raise_failures(result.results)
    for warning in (
        *environments.unused_settings_warnings(run.directory, run.environ),
        *environments.other_python_warnings(cluster.supervisor()),
    ):
        run.out.warning(warning)


def _rolling(run: CommandContext, cluster: Cluster) -> RestartResult:
    show = partial(show_restart_event, run, told=set())
    rolling = RollingRestart(cluster, cluster.act, run.timeout_ms(TIMEOUT_MS), show)
    try:
        with run.out.working("restarting"):
            cluster.check_classes()
            return rolling.run()
    except KeyboardInterrupt:
        done = [one.name for one in rolling.results]
        run.out.message(
            f"\nrestarted: {' '.join(done) or 'none'}; not yet restarted:"
            f" {' '.join(rolling.left) or 'none'}. No node stays down. Restart the"
            " others: " + suggest("node restart NAME")
        )
        raise


def show_restart_event(run: CommandContext, event: RestartEvent, told: set[str]) -> None:
    """Print the progress of a rolling restart. `told` has the nodes whose wait was printed."""
    match event.kind:
        case "waiting":
            run.out.progress(f"waiting: {event.message}")  # only a terminal shows this
            if event.elapsed_ms < LONG_WAIT_MS or event.name in told:
                return
            told.add(event.name)
            see = "see " + suggest("cluster status")
            advice = "try: " + joined("; ", event.advice) if event.advice else see
            text: Text = f"  waiting: {event.message}; " + advice
        case "stopping":
            run.out.progress(f"restarting {event.name}")
            return
        case "transferred":
            took = "" if event.handover_ms is None else f" in {event.handover_ms}ms"
            text = f"  {event.name} handed over to {event.leader} (term {event.term}){took}"
        case "not-transferred":
            text = f"  {event.name} could not hand over: {event.message}"
        case "caught-up":
            text = f"  ✓ {event.name} restarted, caught up in {format_ms(event.elapsed_ms)}"
    if not run.out.machine:
        run.out.message(text)


def _print(run: CommandContext, result: RestartResult) -> None:
    names = " ".join(result.restarted)
    handed = "".join(f", handed over in {took}ms" for took in result.handovers_ms)
    run.out.line(
        f"restarted {names or 'no node'} in {format_ms(result.elapsed_ms)}{handed}; "
        f"leader {result.leader or 'none'} in term {result.term or '–'}"
    )
