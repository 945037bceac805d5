"""A call of a program, whichever API it came by."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Literal, NamedTuple

from zraft import clock
from zraft.faults.calls.kinds import KEY_WRITES, WITHOUT_REVISION
from zraft.protocol.node import FaultRule

Api = Literal["etcd", "zraft"]
Outcome = Literal["ok", "failed", "error", "abandoned"]


class LeasedKey(NamedTuple):
    """A key, and the lease that it ends with."""

    key: bytes
    lease: int


class Lost(Exception):  # like the library's own errors
    """A fault ends the call, or the watch. The client must not learn whether it was applied."""


class FellBehind(Exception):
    """The events that a watch was about to get are compacted. `oldest` is the first that is not."""

    def __init__(self, oldest: int) -> None:
        super().__init__(oldest)
        self.oldest = oldest


@dataclass(slots=True, kw_only=True)
class ProgramCall:
    """What is known of a call. `zraft.faults.calls.records.CallRecord` explains the fields."""

    # From the request
    api: Api
    client: str
    name: str
    keys: Sequence[bytes] = ()  # first those that it may write
    lease: int = 0
    is_write: bool = False
    method: str = ""
    write_id: str = ""
    # From the true answer
    outcome: Outcome = "abandoned"
    error: str = ""
    revision: int = 0
    applied: bool | None = None
    leased: LeasedKey | None = None  # a key with a lease that it put, or the oldest that it read
    is_first: bool = False  # whether it looked for older keys under its prefix, and found none
    # From the interceptor
    number: int = 0
    at_ms: int = 0
    began_ns: int = 0
    fault: FaultRule | None = None
    effect: str = ""
    ended: LeasedKey | None = None

    @property
    def key(self) -> bytes:
        """The first of its keys; empty if it has none."""
        return self.keys[0] if self.keys else b""

    @property
    def writes_plain_keys(self) -> bool:
        """Whether it writes data, and not a lease or a key that has one."""
        return self.is_write and self.name in KEY_WRITES and not self.lease

    def stamp(self) -> None:
        """Note that it begins now."""
        self.at_ms, self.began_ns = clock.host_wall_time_ns() // 1_000_000, clock.monotonic_ns()

    def touch(self, fault: FaultRule, effect: str) -> None:
        """Note what a fault has done, in words that follow the call's name and key."""
        self.fault = fault
        self.effect = f"{self.effect}; it {effect}" if self.effect else effect

    def touch_reply(self, fault: FaultRule, fate: str) -> None:
        """Note what a fault has done to the reply. The first such note also has the true answer."""
        done = "applied" if self.is_write else "answered"
        has_revision = self.revision and self.name not in WITHOUT_REVISION
        answer = f"was {done} at revision {self.revision}" if has_revision else f"was {done}"
        if answer in self.effect:
            self.fault, self.effect = fault, f"{self.effect}; then the reply was {fate}"
        else:
            self.touch(fault, f"{answer}, and its reply was {fate}")

    def fail(self, error: str) -> None:
        """Note the error that the client gets."""
        self.outcome, self.error = "error", error
