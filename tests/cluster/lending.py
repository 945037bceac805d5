"""Clusters that the tests of a file share, because a start costs more than most tests do.

    def test_something(borrow):
        with borrow(live_cluster, 3) as live:
            live.cluster.act("kill", [live.leader()])

The next test that asks with the same arguments gets the same cluster: healed, with all nodes
running, and converged. Its `events` begin there, but keys, counters and terms stay. So a test
writes keys of its own and compares counters with those at its start.

A test of a start, of a damaged disk or of the supervisor's death makes its own cluster.
"""

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from typing import Any, TypeVar

from tests.cluster.bare_nodes import BareNodes
from tests.cluster.harness import LiveCluster

C = TypeVar("C", LiveCluster, BareNodes)


class Lender:
    """The clusters of one file, each made when the first test asks for it."""

    def __init__(self) -> None:
        self._idle: dict[str, tuple[Any, ExitStack]] = {}

    @contextmanager
    def lend(
        self, make: Callable[..., AbstractContextManager[C]], *args: Any, **options: Any
    ) -> Iterator[C]:
        """Yield the cluster of `make(*args, **options)`. A block that fails ends it."""
        key = repr((make, args, options))
        with ExitStack() as stack:
            if key in self._idle:
                cluster, ending = self._idle.pop(key)
                stack.enter_context(ending)
            else:
                cluster = stack.enter_context(make(*args, **options))
            cluster.recover()
            yield cluster
            cluster.disconnect()  # no test may leave descriptors open
            self._idle[key] = cluster, stack.pop_all()

    def close(self) -> None:
        """End all clusters."""
        with ExitStack() as stack:
            for _, ending in self._idle.values():
                stack.enter_context(ending)
