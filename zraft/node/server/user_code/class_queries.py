"""The queries of classes that were too long for their trial (`zraft.machine.objects.long_loops`).

One runs at the end of each iteration, with inner iterations. It answers all equal requests that
were waiting.
"""

from zraft.machine.limits import query_timer
from zraft.machine.objects.long_loops import long_loops
from zraft.machine.replica import Replica
from zraft.node.server.ports import QueryWaiter
from zraft.node.server.server import Server
from zraft.node.server.user_code.long_calls import LongCalls


def watch_loops(server: Server) -> None:
    """Let the ticks of this process offer iterations. A query without any extends timeouts."""
    st = server.raft.state
    query_timer.on_tick = long_loops.on_tick
    long_loops.on_overrun = lambda: server.timeouts.on_long_entry(1, st.now_ms)


class ClassQueries:
    """Their queue."""

    def __init__(self, replica: Replica, calls: LongCalls) -> None:
        self.waiting: dict[bytes, list[QueryWaiter]] = {}  # by request, in order of arrival
        self._replica = replica
        self._calls = calls

    def add(self, request: bytes, waiter: QueryWaiter) -> None:
        """Queue a request that `Replica.query` has just answered with `LONG_QUERY`."""
        self.waiting.setdefault(request, []).append(waiter)

    def end_iteration(self, now_ms: int) -> bool:
        """Run the first query, and return whether another iteration is due."""
        if not (self.waiting and self._replica.is_readable):
            return False
        request = next(iter(self.waiting))
        self.run(request, [one for one in self.waiting.pop(request) if one.begin(now_ms)], now_ms)
        return True

    def run(self, request: bytes, waiters: list[QueryWaiter], now_ms: int) -> None:
        """Run a query with inner iterations: the node votes meanwhile, but applies nothing."""
        if waiters:
            code, result = self._calls.call(self._replica.query, request)
            ended_ms = now_ms + self._calls.elapsed_ms
            for waiter in waiters:
                waiter.end(code, result, self._replica.applied.index, ended_ms)
