"""Lets a node take inner iterations while a method of a class computes (ADR 41).

Python has no progress handler, and a loop may run over a copy of a field, or inside `sorted`. So
the offers come from the ticks of `query_timer`, and a short call pays nothing for each item.

A query begins in the middle of an iteration, where no inner iteration may run. If it is still
running after its *trial*, it is refused with `LONG_QUERY`, and the node runs it again at the end of
that iteration. It is interrupted only where it uses a field, because its own code may be filling a
global cache.
"""

import sys
from collections.abc import Callable
from traceback import walk_stack
from types import FrameType

from zraft.machine.apply import LONG_QUERY
from zraft.machine.base import CommandError
from zraft.machine.inner_iterations import inner_iterations
from zraft.machine.interruptions import QueryTimeout, interrupter

TRIAL_TICKS = 2
OVERRUN_TICKS = 4


class LongLoops:
    """Connects the ticks with the running method."""

    def __init__(self) -> None:
        self.is_in_method = False
        """Whether a method runs, or its changes are written. Only then may a tick run the loop."""
        self.is_on_trial = False
        self.on_overrun: Callable[[], None] = lambda: None
        """Called once if a trial finds no place to end, and so goes on blocking the node."""
        self._has_struck = False
        self._ticks = 0
        self._long: set[str] = set()  # the queries that were long the last time, and get no trial

    def on_tick(self, frame: FrameType | None) -> None:
        """Call this from the signal's handler, which ignores a RecursionError."""
        self._ticks += 1
        # An iteration may import too, and must not find half a module.
        files = (running.f_code.co_filename for running, _ in walk_stack(frame))
        if not self.is_in_method or any(one.startswith("<frozen importlib") for one in files):
            return
        if self.is_on_trial and self._ticks >= TRIAL_TICKS:
            sys.setprofile(self._strike)
            if self._ticks == OVERRUN_TICKS:
                self.on_overrun()
        elif inner_iterations.host and not interrupter.reason:  # `offer` would raise it here
            inner_iterations.offer()

    def run_query(self, name: str, query: Callable[[], bytes]) -> bytes:
        """Return a query's result, or raise `CommandError(LONG_QUERY)`."""
        is_trial = inner_iterations.host is None
        if is_trial and name in self._long:
            raise CommandError(LONG_QUERY)
        self.is_on_trial, self._has_struck, self._ticks = is_trial, False, 0
        try:
            return query()
        finally:
            self.is_on_trial = False
            if self._ticks < TRIAL_TICKS:
                self._long.discard(name)
            else:
                self._long.add(name)
                sys.setprofile(None)
            if self._has_struck:  # also if the query has caught the interruption, and returned
                raise CommandError(LONG_QUERY)

    def _strike(self, frame: FrameType, _event: str, _argument: object) -> None:
        module = frame.f_globals
        uses_field = module.get("__package__") == __package__ and module is not globals()
        if self.is_on_trial and uses_field:
            self._has_struck = True
            raise QueryTimeout(LONG_QUERY)


long_loops = LongLoops()
"""That of this process."""
