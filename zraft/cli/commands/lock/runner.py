"""What `zraft lock` and `zraft elect` share: their client, and their messages."""

import select
import signal
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from types import FrameType
from typing import NoReturn

from zraft.cli.errors import EXIT_OK
from zraft.cli.output import document_of
from zraft.cli.shared.connect import DEFAULT_TIMEOUT_MS, connected
from zraft.cli.wrapping.locked import (
    title_of,
)
from zraft.errors import LockBusy, ZraftError
from zraft.system.interrupts import exit_on_signals
from zraft.text import printable
lazy from zraft.cli.options import CommandContext
lazy from zraft.client.recipes.wait_queue import Participant
lazy from zraft.client.sync.client import Client
lazy from zraft.client.sync.locks import Lock


@contextmanager
def waiting_client(run: CommandContext, *, keep_waiting: bool) -> Iterator[Client]:
    """Yield a client. Signals end its waits cleanly, so that it leaves the wait queue."""

    def end(number: int, _frame: FrameType | None) -> NoReturn:
        raise SystemExit(128 + number)

    others = (signal.SIGQUIT, signal.SIGALRM, signal.SIGUSR1, signal.SIGUSR2)
    fatal = [number for number in others if signal.getsignal(number) is signal.SIG_DFL]
    for number in fatal:
        signal.signal(number, end)
    try:
        with exit_on_signals(), connected(run, None, must_run=not keep_waiting) as (client, _):
            # --timeout limits the wait. A short one must not starve the requests of its holder.
            client.timeout = max(client.timeout, DEFAULT_TIMEOUT_MS / 1000)
            yield client
    finally:
        for number in fatal:
            signal.signal(number, signal.SIG_DFL)


def report_wait(run: CommandContext, lock: Lock, reason: ZraftError) -> None:
    """Print why zraft is waiting, except for a candidate that simply waits to be elected."""
    if not isinstance(reason, LockBusy):
        print_message(run, f"still waiting: {printable(reason.why or reason.what)}")
    elif lock.kind == "lock":
        print_message(run, f"waiting for {title_of(lock)}, taken by {reason.owner}")


def print_message(run: CommandContext, text: str) -> None:
    """Write a message, unless stderr is closed or full: neither may block the supervision."""
    with suppress(OSError):
        if select.select([], [run.out.stderr], [], 0)[1]:
            run.out.message(text)


def print_holder(run: CommandContext, lock: Lock, holder: Participant | None, free: str) -> int:
    """Print the holder of a lock or the leader; print `free` if there is none."""
    fields = None if holder is None else {"owner": holder.owner, "token": holder.token}
    document = document_of(f"zraft.{lock.kind}/1", name=lock.name, holder=fields)
    run.out.result(document, lambda: run.out.line(holder.owner if holder else free))
    return EXIT_OK
