"""`zraft elect`: run a command on one machine, and on another one if that fails."""

from functools import partial

import typer

from zraft.cli.commands.lock.lock import Owner, Program, Ttl, parse_ttl_s
from zraft.cli.commands.lock.runner import print_message
from zraft.cli.errors import EXIT_OK
from zraft.cli.options import CommandContext, command
from zraft.cli.parameters import argument, switch
lazy from zraft.cli.commands.lock.runner import print_holder, report_wait, waiting_client
lazy from zraft.cli.wrapping.locked import run_while_held
lazy from zraft.system.child import find_program

app = typer.Typer(add_completion=False, rich_markup_mode=None)


@command(
    app,
    "elect",
    examples=[
        "zraft elect primary --owner 10.0.0.1:80 -- ./serve",
        "zraft elect primary",
        "zraft elect primary --follow",
    ],
)
def elect(
    run: CommandContext,
    name: str = argument("NAME", "The name of the election."),
    program: Program = None,
    ttl: Ttl = "10s",
    owner: Owner = None,
    follow: bool = switch("Print each new leader, until Ctrl-C.", names="-f"),
    keep_waiting: bool = switch("Also wait if the cluster is stopped at the start."),
) -> int:
    """Run a command while this machine is the leader, and exit with its exit code.

    Start it on several machines: one is elected, the others wait. If the leadership cannot be
    renewed, the command is stopped before another leader is elected, and started again after this
    machine's next election. Candidates and --follow wait through outages of the cluster.
    """
    ttl_s = parse_ttl_s(ttl)
    wait_ms = run.timeout_ms(-1)
    if program:
        find_program(program[0])  # fail now, not after a long wait
    with waiting_client(run, keep_waiting=keep_waiting) as client:
        timeout = None if wait_ms < 0 else wait_ms / 1000
        election = client.election(
            name, ttl=ttl_s, timeout=timeout, owner=owner, keep_waiting=follow or keep_waiting
        )
        election.on_wait = partial(report_wait, run, election)
        if not program:
            for leader in election.observe():
                print_holder(run, election, leader, "no leader")
                run.out.stdout.flush()
                if not follow:
                    break
            return EXIT_OK
        ended = election.run(
            partial(run_while_held, run.cluster, program, tell=partial(print_message, run))
        )
    return ended.repeat()
