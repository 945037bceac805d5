"""The contract of a replicated state machine (Raft §2).

Every node applies the same commands in the same order. That must lead to the same state and the
same results everywhere. So `apply` must not read a clock, draw random numbers, look at the
environment, or iterate over a set: it may only use `ctx` and the command. The state lives in
memory; the log and the snapshots are its copy on disk.

An exception in `apply` is a replicated error result, never a crash: every node gets the same one,
the command has no further effect, and applied_index advances. So a machine must check a command
*before* it changes anything. From level 5 on, this includes `RecursionError` and `SystemExit`: the
depth counts from the command's own frame, so all nodes need the same minor version of Python and
the same recursion limit. `MemoryError` in a command depends on this process, not on the command, so
it stops the node. An exception in `query` never stops it.
"""

__lazy_modules__ = ["uuid"]  # the playground's Python lacks `lazy import`

from collections.abc import Generator, Iterable
from datetime import UTC, datetime, timedelta
from functools import cached_property
from random import Random
from typing import NamedTuple, Protocol, runtime_checkable
from uuid import UUID

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)

type Steps[T] = Generator[None, None, T]
"""Long work that yields at least once a millisecond, and returns its result at the end."""


def run_steps[T](steps: Steps[T]) -> T:
    """Run all steps without pausing, and return their result."""
    try:
        while True:
            next(steps)
    except StopIteration as end:
        result: T = end.value
        return result


class _Position(NamedTuple):
    index: int  # type: ignore[assignment]  # a field, not tuple.index
    term: int
    log_time_ms: int


class Ctx(_Position):
    """What a command may use in place of a clock and of random numbers, equal on all nodes.

        @zraft.command
        def reserve(self, ctx: zraft.Ctx, sku: str) -> UUID:
            ticket = ctx.uuid()
            self.reservations[ticket] = Reservation(sku, expires=ctx.now + 600)
            return ticket

    Declare `ctx` right after `self`. The node supplies it, so callers leave it out. Use `wall_time`
    for dates, `now` for timeouts, and `random` or `uuid` for random values.

    As a tuple, this is the command's position in the log: `index`, `term` and `log_time_ms`.
    `log_time_ms` never decreases, and is not the wall clock.
    """

    # Never add a field: a machine may unpack, hash or print this value, and its state would depend
    # on the version of zraft.
    stamp_ms = 0
    """`wall_time` in milliseconds since 1970, or 0 below level 8."""

    @property
    def wall_time(self) -> datetime:
        """The date and time in UTC, to the millisecond. It is constant within a call.

        A command gets the leader's clock, which the entry stores, so all nodes and all replays
        agree. It may step back when the leader changes: use `now` for timeouts. A query and a local
        object get the clock of their own host.

        Raises:
            AttributeError: the cluster runs below level 8.
        """
        if not self.stamp_ms:  # a member of 0.7.0 gets this error, and all must have one result
            why = LookupError("the wall clock needs level 8: upgrade every member to zraft 0.8.0")
            raise AttributeError("'Ctx' object has no attribute 'wall_time'") from why
        return _EPOCH + timedelta(milliseconds=self.stamp_ms)

    @property
    def now(self) -> float:
        """Log time in seconds: how long the cluster has had a leader. Use it for timeouts."""
        return self.log_time_ms / 1000

    @cached_property
    def random(self) -> Random:
        """A generator seeded by the entry. It is predictable, so draw no secrets from it."""
        return Random(self.log_time_ms << 128 | self.term << 64 | self.index)

    def uuid(self) -> UUID:
        """Return a new UUID, which is the same on all nodes. Use it in place of `uuid.uuid4`.

            ticket = ctx.uuid()

        The UUID is drawn from `random`, so it is predictable and must not serve as a secret.
        """
        return UUID(int=self.random.getrandbits(128), version=4)


def stamped(position: tuple[int, int, int], stamp_ms: int) -> Ctx:
    """Return a new context with a wall time. Its `random` starts from the beginning."""
    ctx = Ctx(*position)
    ctx.stamp_ms = stamp_ms
    return ctx


def stamp_of(wall_time_ns: int) -> int:
    """Return a reading of the wall clock as a stamp, which is never 0."""
    return max(1, wall_time_ns // 1_000_000)


class CommandError(Exception):
    """Refuse a command, for a reason that depends only on the command and the state.

    The text is replicated as the result, so it must be the same on every node.
    """


class StateMachine(Protocol):
    """What a node needs from the machine that it replicates."""

    def apply(self, ctx: Ctx, command: bytes) -> bytes:
        """Change the state and return the result for the client, at most 4 MiB - 4 KiB.

        This must be deterministic. A longer result is replaced by an error, although the command
        took effect.

        Raises:
            CommandError: the command is refused; nothing changed.
        """
        ...

    def query(self, ctx: Ctx, request: bytes) -> bytes:
        """Answer a read-only request; `ctx` is that of the last applied entry.

        Raises:
            CommandError: the request is refused.
        """
        ...

    def snapshot(self) -> Iterable[bytes]:
        """Return the state in chunks. The view is frozen when this returns, not when it is read.

        The node reads the chunks in slices and applies entries in between. So producing a chunk
        should take a few milliseconds at most. An empty chunk means that the next one is not ready
        yet; it is dropped. An exception ends only this snapshot; the node keeps its log until one
        succeeds.
        """
        ...

    def restore(self, chunks: Iterable[bytes]) -> None:
        """Replace the state by a snapshot's. An exception stops the node: it has no state then."""
        ...

    def digest(self) -> int | None:
        """Return a 64-bit hash of the state, equal on all nodes at the same index, or None.

        The node calls this after every entry, so keep the hash up to date as entries change the
        state. An exception stops the node, because its answers could no longer be checked.
        """
        ...


@runtime_checkable
class RestoresInSteps(Protocol):
    """Optional, for a machine with a large state: its node keeps serving while it restores."""

    def restore_in_steps(self, chunks: Iterable[bytes]) -> Steps[list[object]]:
        """Do what `restore` does: build the new state aside, and switch to it in the last step.

        Between two steps, the node may query the old state, or drop the work for a newer snapshot.
        It applies nothing meanwhile.

        Returns:
            The containers of the old state, if freeing them in one step would take long. The node
            frees them one by one.
        """
        ...
