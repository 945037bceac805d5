"""Background work after full iterations: log preallocation, garbage collection, reports of drops.

None of this is urgent, and some of it is slow. So most of it waits until the node is idle: little
input arrived during a whole window, and the next deadline is far enough away.
"""

from collections.abc import Callable

from zraft.node.admin.keys import KeyHandler
from zraft.node.discovery.address_book import AddressBook
from zraft.node.discovery.known_file import KnownFile
from zraft.node.gc import Collector
from zraft.node.server.iteration import Iteration
from zraft.storage.wal import Wal
from zraft.transport.frames import earliest
from zraft.transport.reports import InvalidFrameCounter

CHORES_EVERY_MS = 5  # full iterations can follow each other closely, and most leave nothing to do
IDLE_WINDOW_MS = 250
IDLE_INPUTS = 64  # messages and requests per window; more counts as load
IDLE_GAP_MS = 25  # until the next deadline: enough for a collection


class Housekeeping:
    """Runs background work between iterations. `idle` is set after a window with little input."""

    def __init__(
        self,
        iteration: Iteration,
        *,
        storage: Wal,
        collector: Collector,
        garbage: InvalidFrameCounter,
        book: AddressBook,
        keys: KeyHandler,
        known_file: KnownFile | None,
        prealloc_bytes: int,
        now_ms: int,
    ) -> None:
        """`known_file` is None with ipc. `prealloc_bytes`: how much log to preallocate per step."""
        self.idle = False
        self.chores: list[Callable[[], None]] = []
        """Short jobs of other parts of the process; they run every few milliseconds at most."""
        self.deadlines: list[Callable[[], int | None]] = []
        """Each returns when such a part needs a full iteration, if it cannot wait for the next."""
        self.prompt_chores: list[Callable[[], None]] = []
        """Jobs that follow every iteration, also a quick one."""
        self._iteration = iteration
        self._storage = storage
        self._collector = collector
        self._garbage = garbage
        self._book = book
        self._keys = keys
        self._known_file = known_file
        self._prealloc_bytes = prealloc_bytes
        self._to_prepare = True
        self._chores_ms = self._window_start_ms = now_ms
        self._inputs_before = 0  # when the window began

    @property
    def is_behind(self) -> bool:
        """Whether the log needs more space, which takes another step after the next iteration."""
        return self._to_prepare

    def next_deadline_ms(self) -> int | None:
        """Return when a chore is due."""
        due_ms = earliest(*(deadline() for deadline in self.deadlines))
        return None if due_ms is None else max(due_ms, self._chores_ms)

    def on_iteration(self, now_ms: int, *, is_busy: bool, is_inner: bool = False) -> None:
        """Run the work that is due; only the minimum if the next iteration is waiting (`is_busy`).

        An inner iteration collects no garbage: a command's result may depend on its live cursors.
        """
        # These follow what the iteration has changed, so they cannot wait.
        self._book.on_iteration(now_ms)
        if self._known_file is not None:
            self._known_file.on_iteration()
        for chore in self.prompt_chores:
            chore()
        if now_ms >= self._chores_ms or self._to_prepare:
            self._chores_ms = now_ms + CHORES_EVERY_MS
            self._do_chores(now_ms, is_busy=is_busy, may_collect=not is_inner)

    def _do_chores(self, now_ms: int, *, is_busy: bool, may_collect: bool) -> None:
        if self._measure_load(now_ms) or not self.idle:
            self._to_prepare = True
        if not is_busy:
            if self._to_prepare:
                self._to_prepare = self._storage.prepare(self._prealloc_bytes)
            if (
                may_collect
                and self.idle
                and self._iteration.next_deadline_ms() - now_ms >= IDLE_GAP_MS
            ):
                self._collector.maybe_collect(now_ms)
        if may_collect:
            self._collector.on_iteration(now_ms)
        self._keys.on_iteration(now_ms)
        self._garbage.on_timer(now_ms)
        for chore in self.chores:
            chore()

    def _measure_load(self, now_ms: int) -> bool:
        """Decide whether the node is idle; return whether a window ended."""
        inputs = self._iteration.inputs
        came_in = inputs - self._inputs_before
        if came_in > IDLE_INPUTS:
            self.idle = False
        windows = (now_ms - self._window_start_ms) / IDLE_WINDOW_MS  # full iterations may be rarer
        if windows < 1:
            return False
        self.idle = came_in <= IDLE_INPUTS * windows
        self._inputs_before = inputs
        self._window_start_ms = now_ms
        return True
