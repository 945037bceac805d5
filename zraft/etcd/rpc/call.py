"""One call of etcd's API as the services see it, whether it came as gRPC or as JSON."""

from collections.abc import Awaitable, Callable
from math import inf
from typing import Protocol

from zraft import clock
from zraft.etcd.rpc.errors import NoMemoryError
from zraft.etcd.rpc.limits import MemoryBudget
from zraft.etcd.rpc.list_queue import ListQueue
from zraft.etcd.rpc.long_response import LongResponse
from zraft.etcd.rpc.messages import Message
from zraft.machine.rights.ranges import Rights
from zraft.protocol.client import ANONYMOUS

REQUEST_TIMEOUT_MS = 7_000  # etcd's own, with its default timing
MARGIN_MS = 200  # our error must reach the client before its own deadline does


class Call:
    """A call's deadline and metadata, and the memory that it holds."""

    __slots__ = (
        "_budget",
        "_deadline_ms",
        "_held_bytes",
        "confirm_rights",
        "dialed",
        "ends_ms",
        "on_rights",
        "requires_leader",
        "user",
    )

    def __init__(
        self, budget: MemoryBudget, timeout_ms: int | None = None, *, requires_leader: bool = False
    ) -> None:
        """`timeout_ms` is the client's, for the whole call. None: it waits indefinitely."""
        self.requires_leader = requires_leader
        self.user = 0
        """The id that nodes check its requests against; 0: they check nothing."""
        self.on_rights: Callable[[Rights], None] | None = None
        """Gets a long call's rights when they may have changed. It may raise RpcError."""
        self.confirm_rights: Callable[[int], Awaitable[None]] | None = None
        """Ends a long call if it had lost its rights by a revision. For unchecked data."""
        self.dialed: tuple[str, int] | None = None
        """The host and port at which the client reached this gateway; only for MemberList."""
        self._budget = budget
        self._held_bytes = 0
        self._deadline_ms: int | None = None
        self.ends_ms = inf
        """The client's deadline, without the margin."""
        if timeout_ms is not None:
            self.ends_ms = ends_ms = clock.now_ms() + timeout_ms
            self._deadline_ms = ends_ms - min(MARGIN_MS, timeout_ms // 10)

    def fork(self) -> Call:
        """Return a call with this one's deadline, whose memory is released separately."""
        child = Call(self._budget, requires_leader=self.requires_leader)
        child._deadline_ms, child.user = self._deadline_ms, self.user
        return child

    def unchecked(self) -> Call:
        """Return a fork for the gateway's own requests, whose keys the client does not get.

        It needs no right. But an anonymous one stays so: only the node is sure to know whether
        authentication is enabled.
        """
        child = self.fork()
        child.user = ANONYMOUS if self.user == ANONYMOUS else 0
        return child

    def take_deadline_s(self) -> float | None:
        """Return the time left before the margin, and let the deadline shorten no more requests.

        That is for a call that waits: it must end as too late, not with a request that timed out.
        """
        deadline_ms, self._deadline_ms = self._deadline_ms, None
        return None if deadline_ms is None else (deadline_ms - clock.now_ms()) / 1000

    @property
    def timeout_s(self) -> float:
        """How long the next request to the node may take."""
        return self.within_deadline_s(REQUEST_TIMEOUT_MS)

    def within_deadline_s(self, timeout_ms: int) -> float:
        """Return a timeout, shortened to what is left of the client's."""
        return self.within_deadline_ms(timeout_ms) / 1000

    def within_deadline_ms(self, timeout_ms: int) -> int:
        """Return the same in milliseconds."""
        if self._deadline_ms is None:
            return timeout_ms
        return max(1, min(timeout_ms, self._deadline_ms - clock.now_ms()))

    @property
    def budget(self) -> MemoryBudget:
        """Where its memory counts."""
        return self._budget

    def charge_to(self, budget: MemoryBudget) -> None:
        """Count its memory against another budget from now on."""
        self._budget.used_bytes -= self._held_bytes
        self._budget = budget
        budget.used_bytes += self._held_bytes

    @property
    def held_bytes(self) -> int:
        """How much of the budget is reserved for this call."""
        return self._held_bytes

    @property
    def holds_half_of_budget(self) -> bool:
        """Whether waiting for other calls to release memory is of little use to this one."""
        return 2 * self._held_bytes >= self._budget.limit_bytes

    @property
    def lists(self) -> ListQueue:
        """Where its response reserves memory, if that is a list."""
        return self._budget.lists

    def require_room(self, size_bytes: int) -> None:
        """Raise NoMemoryError unless the gateway has that much memory left."""
        if not self._budget.has_room(size_bytes, self._held_bytes):
            needed_bytes = self._held_bytes + size_bytes
            raise NoMemoryError(is_permanent=not self._budget.can_ever_hold(needed_bytes))

    def reserve(self, size_bytes: int) -> None:
        """Count memory until `release`; NoMemoryError if the gateway has too little left."""
        self.require_room(size_bytes)
        self._budget.used_bytes += size_bytes
        self._held_bytes += size_bytes

    def reserve_if_ample(self, size_bytes: int) -> bool:
        """Count memory if half of the budget stays free. Unlike `reserve`, this evicts no one."""
        budget = self._budget
        if 2 * (budget.used_bytes + size_bytes) > budget.limit_bytes:
            return False
        budget.used_bytes += size_bytes
        self._held_bytes += size_bytes
        return True

    def release(self, size_bytes: int | None = None) -> None:
        """Return reserved memory to the budget; by default, all of it, with that of its lists."""
        if size_bytes is None:
            size_bytes = self._held_bytes
            self._budget.lists.release(self)
        self._budget.used_bytes -= size_bytes
        self._held_bytes -= size_bytes


class Stream(Protocol):
    """The messages of a call, in both directions."""

    async def receive(self) -> Message | None:
        """Return the next request, or None after the last one; RpcError if it is malformed."""
        ...

    def send(self, response: Message) -> None:
        """Queue a response. It leaves whole, even if the sending task is cancelled."""
        ...

    async def send_long(self, response: LongResponse, lists: ListQueue) -> None:
        """Send a unary call's response as the client reads it; RpcError if that takes too long."""
        ...

    @property
    def is_congested(self) -> bool:
        """Whether the client has to read before more responses should be made."""
        ...

    async def drain(self) -> None:
        """Wait until the stream is not congested."""
        ...
