"""`cached_reads`: a block in which queries share one *check*, the request for a database's head.

docs/internals/design.md has its rules.
"""

import functools
import inspect
import sys
import threading
import weakref
from collections.abc import Callable
from typing import Any, NamedTuple, cast

from zraft import clock
from zraft.client.net.threads import NO_PROCESS, Process
from zraft.client.values.freshness import Listener, current_listener, note_answer

REUSE_MS = 100
"""For so long a check serves. Without a limit, a loop that polls would never see a change."""

_THREADS_INHERIT = sys.flags.thread_inherit_context


def cached_reads() -> CachedReads:
    """Let the queries of a block, or of a function, share one request to the cluster.

        with zraft.sqlite.cached_reads():
            page = render(db)

        @zraft.sqlite.cached_reads()
        async def show(request): ...

    A query outside a transaction then sees every commit that returned before the block began, or
    before the block's last answer from a cluster, such as to a write or a lock. It may miss later
    ones for 0.1 s. So after waiting for anything but zraft, begin a new block or a transaction.
    """
    return CachedReads()


class CachedReads:
    """What `cached_reads` returns."""

    _block: Block | None = None

    def __enter__(self) -> None:
        if self._block is not None:
            raise RuntimeError("this block has begun already: call cached_reads() for each `with`")
        note_answer()  # the program may have begun this block because it has waited for something
        self._block = block = Block(self)
        current_listener.set(block)

    def __exit__(self, *_: object) -> None:
        block, self._block = self._block, None
        assert block is not None
        block.process = NO_PROCESS  # for the tasks that outlive it
        if current_listener.get() is block:  # a generator may end in another context
            current_listener.set(block.outer)
        note_answer()

    def __call__[Function: Callable[..., Any]](self, function: Function) -> Function:
        """Give each call of a function a block of its own."""

        def run(*arguments: object, **options: object) -> object:
            with CachedReads():
                return function(*arguments, **options)

        async def run_async(*arguments: object, **options: object) -> object:
            with CachedReads():
                return await function(*arguments, **options)

        wrapper = run_async if inspect.iscoroutinefunction(function) else run
        return cast("Function", functools.wraps(function)(wrapper))


class _Check(NamedTuple):
    database: object
    revision: int
    answers: int
    """How many the block has had with that of the check. Any further one makes it void."""
    expiry_ms: int


class Block(Listener):
    """One run of a `with cached_reads()`."""

    def __init__(self, statement: CachedReads) -> None:
        self.process = Process.current
        self._statement = weakref.ref(statement)  # it ends even if Ctrl-C has skipped `__exit__`
        self._check: _Check | None = None
        self.thread = threading.get_ident()
        self.outer = current_listener.get()
        # Unlink all that have ended. Tasks that each start the next would build an endless chain.
        inner: Listener = self
        while (outer := inner.outer) is not None:
            if isinstance(outer, Block) and not outer.is_open:
                inner.outer = outer.outer
            else:
                inner = outer

    @property
    def is_open(self) -> bool:
        """Whether it has not ended, and this is no fork."""
        return bool(self.process.is_current[0]) and self._statement() is not None

    def checked_revision(self, database: object) -> int | None:
        """Return the revision of the last check, if that still serves for a database."""
        check = self._check
        if check is None or check.database != database or check.answers != self.answers:
            return None
        return check.revision if clock.now_ms() < check.expiry_ms else None

    def begin_check(self, database: object) -> Callable[[int], None]:
        """Return the function to call with the revision of the answer."""
        answers, expiry_ms = self.answers + 1, clock.now_ms() + REUSE_MS

        def note(revision: int) -> None:
            self._check = _Check(database, revision, answers, expiry_ms)

        return note


def current_block() -> Block | None:
    """Return the block that the caller is in."""
    block = current_listener.get()
    if not (isinstance(block, Block) and block.is_open):
        return None
    # A pool's thread that has started in the block would keep it while it works for others.
    return None if _THREADS_INHERIT and block.thread != threading.get_ident() else block
