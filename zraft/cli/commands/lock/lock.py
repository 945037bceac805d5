"""`zraft lock`: run a command while no other machine does."""

from functools import partial
from typing import Annotated

import typer

from zraft.cli.commands.lock.runner import print_message
from zraft.cli.durations import parse_duration_ms
from zraft.cli.options import CommandContext, command
from zraft.cli.parameters import argument, option, switch
from zraft.errors import ControlError
lazy from zraft.cli.commands.lock.runner import print_holder, report_wait, waiting_client
lazy from zraft.cli.wrapping.locked import run_while_held
lazy from zraft.system.child import find_program

app = typer.Typer(add_completion=False, rich_markup_mode=None)

Program = Annotated[
    list[str] | None, argument("[-- COMMAND…]", "The command. Without it, print the holder.")
]
Ttl = Annotated[str, option("TIME", "Expire this long after the last renewal.")]
Owner = Annotated[str | None, option("TEXT", "The name that other clients see.")]


def parse_ttl_s(text: str) -> float:
    """Return the value of --ttl in seconds."""
    ttl_ms = parse_duration_ms(text, "--ttl")
    if not ttl_ms:
        raise ControlError(
            "--ttl must be at least 1ms",
            why="it is also the time that the holder has for each renewal",
            try_="--ttl 10s",
        )
    return ttl_ms / 1000


@command(
    app,
    "lock",
    examples=[
        "zraft lock build -- make -j4",
        "zraft lock nightly --no-wait -- ./backup.sh",
        "zraft lock build",
    ],
)
def lock(
    run: CommandContext,
    name: str = argument("NAME", "The name of the lock."),
    program: Program = None,
    ttl: Ttl = "10s",
    no_wait: bool = switch("Fail if the lock is held (exit code 5)."),
    owner: Owner = None,
    keep_waiting: bool = switch("Wait while the cluster is stopped or unreachable."),
) -> int:
    """Run a command while holding a lock, and exit with its exit code.

    Clients get the lock in order of arrival; --timeout limits the wait. If the lock cannot be
    renewed, the command and its process group are stopped before another client gets it (exit code
    7). $ZRAFT_LOCK_TOKEN holds the fencing token, which is larger than all earlier ones.
    """
    ttl_s = parse_ttl_s(ttl)
    wait_ms = 0 if no_wait else run.timeout_ms(-1)
    if program:
        find_program(program[0])  # fail now, not after a long wait
    with waiting_client(run, keep_waiting=keep_waiting) as client:
        timeout = None if wait_ms < 0 else wait_ms / 1000
        wanted = client.lock(
            name, ttl=ttl_s, timeout=timeout, owner=owner, keep_waiting=keep_waiting
        )
        if not program:
            return print_holder(run, wanted, wanted.holder(), "the lock is free")
        wanted.on_wait = partial(report_wait, run, wanted)
        with wanted:
            ended = run_while_held(run.cluster, program, wanted, partial(print_message, run))
    return ended.repeat()
