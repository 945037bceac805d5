"""`zraft cluster deploy`: change the code of a running cluster's classes."""

from __future__ import annotations

import re
from functools import partial
from typing import TYPE_CHECKING, Annotated

import msgspec
import typer

from zraft import clock
from zraft.advice import suggest
from zraft.cli.commands.cluster.group import app
from zraft.cli.commands.cluster.restart import LONG_WAIT_MS, TIMEOUT_MS, show_restart_event
from zraft.cli.durations import format_ms
from zraft.cli.errors import EXIT_OK
from zraft.cli.options import CommandContext, command
from zraft.errors import ConfigError, ControlError, Unavailable
from zraft.inputs.text import printable
from zraft.system.interrupts import exit_on_signals
from zraft.transport.deadlines import Deadline, IdleTimeout

if TYPE_CHECKING:
    from zraft.cluster.code.image_deploy import StepResult
    from zraft.cluster.control import Cluster, DeployEvent, DeployResult, RestartEvent

FINISH_MS = IdleTimeout(600_000)
REOPEN_MS = 1_000
SILENCE_MS = 10_000  # after which a cluster with new keys counts as not created yet
UNCHECKED = "no host answers or accepts this key, so nothing was checked or held"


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
    hold: Annotated[
        bool,
        typer.Option("--hold", help="Only hold the commands, for a restart or a deploy to follow."),
    ] = False,
    check: Annotated[
        bool, typer.Option("--check", help="In a new image: only check it, and try its migrations.")
    ] = False,
    prepare: Annotated[
        bool,
        typer.Option("--prepare", help="In a new image: check it, and hold the commands for it."),
    ] = False,
    finish: Annotated[
        bool, typer.Option("--finish", help="In a new image: wait until the cluster runs it.")
    ] = False,
) -> int:
    """Switch the cluster to the installed code of your classes. Past results stay as they are.

    It checks the code on every host, holds the classes' commands, restarts the nodes in turn,
    and releases the commands. Keys, locks and queries go on meanwhile. If it is interrupted, run it
    again. To roll back, deploy the old methods.

    If Compose or Kubernetes restarts the nodes, run --prepare before that, and --finish after it.
    """
    from zraft.cluster.control import Cluster

    if hold + check + prepare + finish > 1:
        raise ControlError("give only one of --hold, --check, --prepare and --finish")
    if check or prepare or finish:
        with exit_on_signals():  # a job that is cancelled gives its hold up
            return _run_step(run, "check" if check else "prepare" if prepare else "finish")
    cluster = Cluster.open(run.cluster, run.environ)
    told: set[str] = set()
    try:
        with run.out.working("checking the installed code"):
            result = cluster.deploy(
                hold_only=hold,
                timeout_ms=run.timeout_ms(TIMEOUT_MS),
                progress=lambda event: _show_event(run, event, told),
            )
    except KeyboardInterrupt:
        run.out.message(
            "\nNo node stays down, but commands may still be held. To finish: "
            + suggest("cluster deploy")
        )
        raise
    document = {
        "schema": "zraft.cluster.deploy/1",
        "ok": not result.failed_migrations,
        **msgspec.structs.asdict(result),
    }
    run.out.result(document, lambda: _print(run, result))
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
    from zraft.cluster.code.image_deploy import ImageDeploy
    from zraft.cluster.lifecycle.versions import check_versions

    told: set[str] = set()

    def show(event: DeployEvent | RestartEvent) -> None:
        _show_event(run, event, told)

    deadline = Deadline(run.timeout_ms(FINISH_MS if name == "finish" else TIMEOUT_MS))
    try:
        with run.out.working("checking this image"):
            if name == "finish":
                cluster = _open_when_up(run, deadline)
                result = ImageDeploy(cluster, run.environ, deadline.step_ms, show).finish(
                    lambda: cluster.deploy(timeout_ms=deadline.step_ms, progress=show).restarted
                )
            elif (found := _open_unless_first_start(run, deadline)) is None:
                result = _unchecked(run, deadline)
            else:
                check_versions(found)  # or commands are held for containers that cannot start
                step = ImageDeploy(found, run.environ, deadline.timeout_ms, show)
                if name == "check":
                    result = step.check()
                else:
                    hold = partial(found.deploy, hold_only=True, progress=show)
                    result = step.prepare(lambda: hold(timeout_ms=deadline.timeout_ms).repaired)
    except KeyboardInterrupt:
        run.out.message("\nTo go on: " + suggest("cluster deploy").with_flags(f"--{name}"))
        raise
    document = {
        "schema": f"zraft.cluster.deploy.{name}/1",
        "ok": True,
        **msgspec.structs.asdict(result),
    }
    run.out.result(document, lambda: run.out.line(_step_text(name, result)))
    return EXIT_OK


def _open_when_up(run: CommandContext, deadline: Deadline) -> Cluster:
    """Wait for a host, if the access file is older than its cluster and so cannot open it alone."""
    from zraft.cluster.control import Cluster

    while True:
        try:
            return Cluster.open(run.cluster, run.environ)
        except Unavailable:
            if deadline.over:
                raise
            clock.pause(REOPEN_MS)


def _open_unless_first_start(run: CommandContext, deadline: Deadline) -> Cluster | None:
    """Return None if no host answers on the keys' first day: one line serves that start too."""
    from zraft.cluster.connect.named_file import may_be_first_start

    try:
        return _open_when_up(run, Deadline(min(SILENCE_MS, deadline.left_ms)))
    except Unavailable:
        if may_be_first_start(run.environ):
            return None
        raise


def _unchecked(run: CommandContext, deadline: Deadline) -> StepResult:
    from zraft.cluster.code.preflight import REPLICAS_VARIABLE
    from zraft.cluster.code.image_deploy import StepResult

    run.out.warning(UNCHECKED)
    if REPLICAS_VARIABLE in run.environ:  # the chart has been installed before
        run.out.warning("if the first install has failed, repeat it after: helm uninstall RELEASE")
    return StepResult(
        build="",
        tried_migrations=[],
        is_held=False,
        hold_expires_ms=None,
        restarted=[],
        warnings=[UNCHECKED],
        elapsed_ms=deadline.elapsed_ms,
    )


def _step_text(name: str, result: StepResult) -> str:
    if UNCHECKED in result.warnings:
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
    from zraft.cluster.control import RestartEvent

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
            reason = re.sub(r" for \d+ s$", "", event.message)  # a long entry ages every second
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
