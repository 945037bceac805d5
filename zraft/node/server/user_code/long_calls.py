"""Keeps a node alive during a long call of the user's code (ADR 41).

The call stays in the node's one thread. Once it has run for 20 ms, its offers
(`zraft.machine.inner_iterations`) run an *inner* iteration of the loop at that interval
(`zraft.node.server.user_code.inner_iterations`).

If an inner iteration raises, the machine abandons the call, and `call` raises that exception.
Whatever the machine has made of the interruption is never a result, because the node ends without a
commit.
"""

from collections.abc import Callable

from zraft.core.raft import Raft
from zraft.machine.inner_iterations import inner_iterations
from zraft.machine.limits import query_timer
from zraft.machine.replica import Replica
from zraft.node.server.iteration import inner_iteration_ms
from zraft.node.server.user_code.ports import InnerIterationPort

ELECTION_ITERATION_MS = 2
"""The interval during an election, each of whose messages waits for an iteration."""


class LongCalls:
    """Runs calls of the user's code with inner iterations. Implements `inner_iterations.Host`."""

    def __init__(
        self,
        raft: Raft,
        replica: Replica,
        port: InnerIterationPort | None,
        clock_ns: Callable[[], int],
    ) -> None:
        """Without a `port`, calls block the node, and `clock_ns` times them."""
        self.clock_ns = clock_ns if port is None else port.clock_ns
        self.due_ns = 0
        self.failure: BaseException | None = None
        self.iteration_ms = inner_iteration_ms(raft.state.settings.heartbeat_ms)
        self.is_entry = False
        """Whether the call applies an entry. Otherwise it is a query."""
        self._port = port
        self._raft = raft
        self._replica = replica
        self._iteration_ns = self.iteration_ms * 1_000_000
        self._began_ns = 0

    @property
    def elapsed_ms(self) -> int:
        """During an inner iteration, for how long the call has run."""
        return (self.clock_ns() - self._began_ns) // 1_000_000

    def call[T](self, function: Callable[..., T], *arguments: object, is_entry: bool = False) -> T:
        """Call a function whose offers run inner iterations; raise what one of those has raised.

        The core and the router must be between two of their steps, as they are in `Server.flush`.
        """
        self.is_entry = is_entry
        self._began_ns = self.clock_ns()
        self.due_ns = self._began_ns + self._iteration_ns
        inner_iterations.host = self
        query_timer.tick(is_on=True)
        try:
            return function(*arguments)
        finally:
            query_timer.tick(is_on=False)
            inner_iterations.host = None
            if self.failure is not None:
                context = self.failure.__context__
                try:
                    raise self.failure
                finally:  # `raise` has replaced the context, which `zraft.node.crashes` judges
                    self.failure.__context__ = context

    def offer_iteration(self) -> None:
        """Run one inner iteration. After an exception, the replica stays within its entry."""
        if self._port is not None:
            self._replica.is_mid_call = True
            self._port.run_iteration()
            self._replica.is_mid_call = False
        iteration_ms = (
            min(ELECTION_ITERATION_MS, self.iteration_ms)
            if self._raft.awaits_leader
            else self.iteration_ms
        )
        self.due_ns = self.clock_ns() + iteration_ms * 1_000_000
