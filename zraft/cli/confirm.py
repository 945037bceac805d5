"""Confirm before something is lost: with yes or no, or by typing the name of the cluster.

This works at a terminal only. Elsewhere, and with `--no-input`, the command fails and names the
flag that answers in advance.
"""

import sys

from zraft.advice import Advice
from zraft.cli.options import CommandContext
from zraft.errors import ControlError


def confirm(run: CommandContext, what: str, *, flag: str, again: Advice) -> None:
    """Ask whether to do `what`: a question without its question mark.

    Raises:
        ControlError: the answer is no, or there is no terminal to ask at.
    """
    _need_terminal(run, what, again.with_flags(flag))
    _ask(run, f"{what}? [y/N] ")
    if sys.stdin.readline().strip().lower() not in {"y", "yes"}:
        raise ControlError("nothing was done", why="you answered no")


def confirm_by_name(run: CommandContext, what: str, *, flag: str, again: Advice) -> None:
    """Like `confirm`, but the user has to type the name of the cluster."""
    _need_terminal(run, what, again.with_flags(flag))
    _ask(run, f"{what}\nType the name of the cluster to continue: ")
    if sys.stdin.readline().strip() != run.cluster:
        raise ControlError("nothing was done", why=f'the cluster is called "{run.cluster}"')


def _need_terminal(run: CommandContext, what: str, try_: Advice) -> None:
    if run.no_input:
        raise ControlError(
            f"this needs your confirmation: {what[:1].lower()}{what[1:]}",
            why="there is no terminal to ask at",
            try_=try_,
        )


def _ask(run: CommandContext, text: str) -> None:
    run.out.clear_progress()
    run.out.write_err(text)
