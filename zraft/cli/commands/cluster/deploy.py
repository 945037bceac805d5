"""`zraft cluster deploy`: change the code of a running cluster's classes."""

from functools import partial

from zraft.advice import suggest
from zraft.cli.commands.cluster.group import app
from zraft.cli.commands.cluster.restart import LONG_WAIT_MS, TIMEOUT_MS, show_restart_event
from zraft.cli.durations import format_ms
from zraft.cli.errors import EXIT_OK
from zraft.cli.options import CommandContext, command
from zraft.cli.parameters import switch
from zraft.errors import ConfigError, ControlError
from zraft.system.interrupts import exit_on_signals
from zraft.text import printable
from zraft.transport.deadlines import IdleTimeout
lazy from zraft.cluster.code.image_deploy import StepResult
lazy from zraft.cluster.control import Cluster, DeployEvent, DeployResult, RestartEvent
lazy from zraft.cluster.provision.release import run_step

FINISH_MS = IdleTimeout(600_000)


@command(
    app,
    "cluster deploy",
    examples=[
        "zraft cluster deploy",
        "zraft cluster deploy --hold",
        "zraft cluster deploy --prepare",
        "zraft cluster deploy --finish",
    ],
)
def deploy(
    run: CommandContext,
    hold: bool = switch("Only hold the commands, for a restart or a deploy to follow."),
    check: bool = switch("In a new image: only check it, and try its migrations."),
    prepare: bool = switch("In a new image: check it, and hold the commands for it."),
    finish: bool = switch("In a new image: wait until the cluster runs it."),
) -> int:
    """Switch the cluster to the installed code of your classes. Past results stay as they are.

    It checks the code on every host, holds the classes' commands, restarts the nodes in turn,
    and releases the commands. Keys, locks and queries go on meanwhile. If it is interrupted, run it
    again. To roll back, deploy the old methods.

    If Compose or Kubernetes restarts the nodes, run --prepare before that, and --finish after it.
    """
    if hold + check + prepare + finish > 1:
        raise ControlError("give only one of --hold, --check, --prepare and --finish")
    if check or prepare or finish:
        with exit_on_signals():  # a job that is cancelled gives its hold up
            return _run_step(run, "check" if check else "prepare" if prepare else "finish")
    cluster = Cluster.open(run.cluster, run.environ)
    try:
        with run.out.working("checking the installed code"):
            result = cluster.deploy(
                hold_only=hold,
                timeout_ms=run.timeout_ms(TIMEOUT_MS),
                progress=partial(_show_event, run, told=set()),
            )
    except KeyboardInterrupt:
        run.out.message(
            "\nNo node stays down, but commands may still be held. To finish: "
            + suggest("cluster deploy")
        )
        raise
    run.out.result(result, lambda: _print(run, result))
    if result.failed_migrations:
        raise ConfigError(
            "the new code runs, but a migration has failed and changed nothing"
            if result.restarted or result.repaired
            else "a migration has failed on a copy of the cluster's rows; nothing was changed",
            why="\n".join(result.failed_migrations),
            try_=(
                "correct the script or the rows, then: " + suggest("cluster deploy"),
                "to mend the rows with commands, first deploy the code without that script",
            ),
        )
    return EXIT_OK


def _run_step(run: CommandContext, name: str) -> int:
    """Run --check, --prepare or --finish."""
    timeout_ms = run.timeout_ms(FINISH_MS if name == "finish" else TIMEOUT_MS)
    show = partial(_show_event, run, told=set())
    try:
        with run.out.working("checking this image"):
            result = run_step(name, run.cluster, run.environ, timeout_ms, show)
    except KeyboardInterrupt:
        run.out.message("\nTo go on: " + suggest("cluster deploy").with_flags(f"--{name}"))
        raise
    run.out.result(result, lambda: run.out.line(_step_text(name, result)))
    return EXIT_OK


def _step_text(name: str, result: StepResult) -> str:
    if result.is_first_start:
        return "the keys are under a day old, so this counts as the cluster's first start"
    if name == "check":
        return "this image fits the cluster's data; nothing was changed"
    if name == "finish":
        return "the release is complete: all members run this build, and nothing is held"
    if not result.is_held:
        return "the nodes run this build already, so nothing is held"
    held = f"commands are held until the nodes restart with the build {result.build[:8]}"
    if result.hold_expires_ms is None:
        return f"{held}; this hold does not expire, so run --finish afterwards"
    return f"{held}; the hold expires in {format_ms(result.hold_expires_ms)} if none restarts"


def _show_event(run: CommandContext, event: DeployEvent | RestartEvent, told: set[str]) -> None:
    if isinstance(event, RestartEvent):
        show_restart_event(run, event, told)
        return
    match event.kind:
        case "warning":
            run.out.early_warning(printable(event.message))
            return
        case "repairing":
            run.out.progress(f"repairing {event.name}")
            return
        case "trying":
            run.out.progress("trying the migration on a copy")
            return
        case "tried":
            text = "  ✓ the migration works on a copy"
        case "waiting":
            run.out.progress(f"waiting: {event.message}")  # only a terminal shows this
            reason = event.topic or event.message
            if event.elapsed_ms < LONG_WAIT_MS or reason in told:
                return
            told.add(reason)
            text = f"  waiting: {event.message}"
        case "checked":
            text = "  ✓ the installed code fits the cluster's data"
            text = "\n    ".join([text, *map(printable, event.message.splitlines())])
        case "held":
            text = "  ✓ commands are held, and the nodes have taken snapshots"
        case "repaired":
            text = "; ".join(filter(None, [f"  ✓ {event.name} repaired", event.message]))
        case "released":
            text = "  ✓ commands are released"
    if not run.out.machine:
        run.out.message(text)


def _print(run: CommandContext, result: DeployResult) -> None:
    if result.is_held:
        run.out.line(
            "commands are held until all nodes run new code, or for ten minutes if none does"
        )
        run.out.hint("now restart the nodes with the new code, or: " + suggest("cluster deploy"))
        return
    names = " ".join(sorted([*result.repaired, *result.restarted]))
    if result.failed_migrations and not names:
        return
    run.out.line(
        f"deployed to {names} in {format_ms(result.elapsed_ms)};"
        f" commands were held for at most {format_ms(result.held_ms)}"
    )
