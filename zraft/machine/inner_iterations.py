"""The hook through which a long call lets its node take an iteration of the loop.

A machine calls `inner_iterations.offer()` often while it works. A `Database` does so from SQLite's
progress handler, and before each statement. For Python's loops, a timer does
(`zraft.machine.objects.long_loops`). The node decides whether an iteration is due
(`zraft.node.server.user_code.long_calls`). Outside a node, an offer does nothing.

No result may depend on when iterations run. So an offer changes no replicated state, and
brings its own stack. It raises nothing, except for an interruption that is due in a query.
"""

import sys
from collections.abc import Callable
from typing import Protocol

from zraft.machine.interruptions import interrupter
from zraft.machine.limits import query_timer

ITERATION_FRAMES = 1000
"""The stack of an inner iteration, on top of whatever the call has used."""


class Host(Protocol):
    """The node whose call is running."""

    clock_ns: Callable[[], int]
    due_ns: int
    """When it wants its next iteration."""
    failure: BaseException | None
    """What an iteration has raised. The host raises it again, in place of the call's result."""

    def offer_iteration(self) -> None:
        """Run one inner iteration, and set `due_ns`."""
        ...


class InnerIterations:
    """Connects the running call with its node."""

    __slots__ = ("host",)

    def __init__(self) -> None:
        self.host: Host | None = None
        """Set only while a call runs that may be interrupted by iterations."""

    def offer(self) -> bool:
        """Run the node's loop once if that is due; return True if the call must be abandoned."""
        if interrupter.reason:
            interrupter.strike()
        host = self.host
        try:
            if host is None or host.clock_ns() < host.due_ns:
                return False
        except RecursionError:  # the call has used up its stack, so a later offer must do
            return False
        limit = sys.getrecursionlimit()
        was_timed = query_timer.is_running
        try:
            query_timer.is_running = False  # its exception must not strike the node's own code
            self.host = None
            sys.setrecursionlimit(limit + ITERATION_FRAMES if limit < 2**30 else limit)
            if host.failure is None:
                host.offer_iteration()
        except BaseException as error:  # noqa: BLE001  # sqlite3 would drop it; see `Host.failure`
            host.failure = error
        finally:
            sys.setrecursionlimit(limit)
            self.host = host
            query_timer.is_running = was_timed
        return host.failure is not None


inner_iterations = InnerIterations()
"""The hook of this process."""
