"""Garbage collection policy, which keeps Python's collector from delaying heartbeats.

A full collection visits every container object of the process. With a large store that takes longer
than a heartbeat interval and causes an election. So this module sets other rules:

- Young objects are visited often, whatever the interpreter counts. It counts objects created
  *minus* objects freed. If clients replace values, each new object frees an old one, and 19,000
  objects piled up for one collection, which took 45 ms. Objects of the last few milliseconds
  are still in the processor's cache, and cost a tenth as much each. After that, objects without
  containers (such as a key's item) take no part in later collections.
- Survivors are visited once more before the containers among them have grown: under load,
  within a second.
- The interpreter never collects the oldest objects on its own: the thresholds are out of reach. (0
  would mean "always".)
- After recovery, everything that was loaded is frozen, so no collection visits it again.
- A full collection runs only when the node is idle. It freezes the survivors too, so that the next
  one only visits newer objects.

The price: a reference cycle that becomes garbage after it was frozen is never freed. Cycles that
live long and then die are rare here, because no entry, request or message creates one. Everything
that is not part of a cycle is freed by its reference count, as always.

To estimate how long a full collection will take, this module compares the number of container
objects with that at the last one, and assumes the same speed. Objects that are not containers were
usually put into one. If the estimate exceeds `BUDGET_MS`, it freezes objects without collecting.

A free-threaded Python has no generations: every collection walks the whole heap, frozen objects
included. There, this module leaves collecting to the interpreter, which does it rarely.
"""

import gc
import sys
from collections.abc import Callable
from operator import itemgetter

from zraft import clock

HAS_GENERATIONS = "t" not in sys.abiflags
YOUNG_THRESHOLD = 5000  # container objects created and not freed within one iteration
NEVER = 1 << 30
BUDGET_MS = 15.0
ROUTINE_MS = 5.0  # a shorter full collection that frees nothing is not logged
YOUNG_EVERY_MS = 20  # between collections of young objects; if there are none, one takes 2 µs
MIDDLE_EVERY = 50  # of these, also visit those that survived one
FULL_EVERY_MS = 10_000  # between full collections of an idle node
FIRST_GUESS_US = 0.1  # per container object
COST_DECAY = 0.8  # decay of the estimate, down to the first guess, per skipped collection
LEAST_COST_US = 0.01  # however fast the last ones were


class Collector:
    """Schedules garbage collections between iterations. It is process-wide, so create only one."""

    def __init__(self, emit: Callable[..., None]) -> None:
        """Stop automatic collection of the older generations; `emit` writes one event."""
        self._emit = emit
        self._cost_us = FIRST_GUESS_US  # per object in a full collection
        self._made = 0  # container objects, minus those that were freed, since the last one
        self._looks = 0
        self._counted_collections = _collections()
        self._next_young_ms = self._next_full_ms = 0
        self._thresholds_before = gc.get_threshold()
        if HAS_GENERATIONS:
            gc.set_threshold(YOUNG_THRESHOLD, NEVER, NEVER)

    def freeze(self) -> None:
        """Collect once and freeze what is left: after recovery, before the first heartbeat."""
        gc.collect()
        gc.freeze()
        self._made = 0
        self._counted_collections = _collections()

    def on_iteration(self, now_ms: int) -> None:
        """Visit the objects of the last few milliseconds; call this between iterations."""
        if now_ms < self._next_young_ms or not HAS_GENERATIONS:
            return
        self._next_young_ms = now_ms + YOUNG_EVERY_MS
        collections = _collections()
        automatic = collections - self._counted_collections
        self._made += gc.get_count()[0] + automatic * YOUNG_THRESHOLD
        self._looks += 1
        gc.collect(0 if self._looks % MIDDLE_EVERY else 1)
        self._counted_collections = collections + 1

    def maybe_collect(self, now_ms: int) -> None:
        """Run a full collection if one is due and short enough. Call this when idle."""
        if now_ms < self._next_full_ms:
            return
        self._next_full_ms = now_ms + FULL_EVERY_MS
        made, self._made = self._made, 0
        if made == 0:
            return
        if made * self._cost_us > BUDGET_MS * 1000:
            gc.freeze()
            # If other processes slowed the last one down, its estimate would prevent all later
            # ones.
            self._cost_us = max(self._cost_us * COST_DECAY, min(self._cost_us, FIRST_GUESS_US))
            return
        start_ns = clock.now_ns()
        objects = gc.collect()
        gc.freeze()
        self._counted_collections = _collections()
        elapsed_us = (clock.now_ns() - start_ns) / 1000
        self._cost_us = max(elapsed_us / made, LEAST_COST_US)
        if objects or elapsed_us >= ROUTINE_MS * 1000:
            self._emit("gc.collected", elapsed_ms=round(elapsed_us / 1000, 3), objects=objects)

    def close(self) -> None:
        """Restore the interpreter's thresholds, for processes that continue (tests)."""
        gc.set_threshold(*self._thresholds_before)
        gc.unfreeze()


def _collections() -> int:
    """Return how many collections have run. What `gc.get_count` says of them depends on Python."""
    return sum(map(itemgetter("collections"), gc.get_stats()))
