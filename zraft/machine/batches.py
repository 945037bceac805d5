"""What a machine offers so that a replica can apply many commands at once (ADR 20).

This is optional: without it, the replica calls `StateMachine.apply` for each command. Each way must
give the same results, digests and snapshots, because nodes split their logs into different batches.
"""

from collections.abc import Iterable, Sequence
from typing import Protocol

from zraft.machine.base import Ctx, Steps

type Plan[Write] = tuple[list[Write], list[bytes]]
"""Writes that cannot fail, one for each command, and the result that each will have."""


class AppliesBatches[Write](Protocol):
    """A machine that applies simple commands together, and long ones in steps."""

    def may_take_long(self, command: bytes, /) -> bool:
        """Return whether a command needs `apply_in_steps`, unless it is part of a plan."""
        ...

    def count_bounded(self, commands: Iterable[bytes], /) -> int:
        """Return the number of commands before the first one that may take long."""
        ...

    def apply_in_steps(self, ctx: Ctx, command: bytes) -> Steps[bytes]:
        """Do what `apply` does, with pauses in which the state must not be read."""
        ...

    def plan_batch(self, commands: Sequence[bytes], log_time_ms: int) -> Plan[Write]:
        """Plan the first commands, as far as their results are certain. This changes nothing.

        `log_time_ms` is the latest of the commands.
        """
        ...

    def plan_long_batch(self, commands: Sequence[bytes], log_time_ms: int) -> Plan[Write]:
        """Do what `plan_batch` does, if the first command is of a kind that may take long."""
        ...

    def apply_planned(self, writes: Iterable[Write], /) -> list[int]:
        """Apply the first writes of a new plan; return the digest after each, modulo 2^64.

        Each write that this takes from `writes` is applied. It may stop after any of them.
        """
        ...
