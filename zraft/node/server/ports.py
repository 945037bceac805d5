"""The client-facing interfaces that `Server` and `Iteration` depend on, and a node's limits.

In a node these are sockets and telemetry; in the simulator they are queues.
"""

from collections.abc import Callable
from typing import NamedTuple, Protocol

from zraft.core.model import MemberId
from zraft.machine.kv.history import Bounds
from zraft.machine.session_ops import SessionLimits
from zraft.protocol.client import Code, Reply, Request

Usage = Callable[[], tuple[int, int]]
"""Returns the processor time of this thread in nanoseconds, and how often it has blocked."""


class ReplyPort(Protocol):
    """Queues replies, and later sends one frame per client and iteration."""

    def reply(self, client: bytes, reply: Reply) -> None:
        """Queue a reply. If it cannot be sent, it is dropped and counted."""
        ...

    def reply_all(self, client: bytes, replies: list[Reply]) -> None:
        """Queue several replies, in order."""
        ...


class ForwardPort(Protocol):
    """Forwards requests to the leader's client socket."""

    def forward(self, leader: MemberId, requests: list[Request]) -> bool:
        """Send without waiting; False means that nothing was sent."""
        ...

    def reconnect(self, leader: MemberId, keep_until_ms: int) -> None:
        """Forward on a new connection from now on, and read the old one until the given time."""
        ...


class KeyedClient(bytes):
    """The identity of a client, with the access key of its connection.

    The key is checked when a frame arrives. A watch outlasts that moment, so it keeps the key.
    So does a request that the key's role forbids, for the audit trail.
    """

    key: bytes


class RequestBatch(NamedTuple):
    """The requests of one frame, and their sender: the identity that the ROUTER assigned."""

    client: bytes
    requests: list[Request]


class ForwardBatch(NamedTuple):
    """Replies from a leader, and whether the connection was lost after them."""

    leader: MemberId
    replies: list[Reply]
    lost: bool


class ClientPort(ReplyPort, ForwardPort, Protocol):
    """The connections between a node and its clients."""

    def receive(self) -> list[RequestBatch]:
        """Return a limited number of client requests, in order."""
        ...

    def receive_forwarded(self) -> list[ForwardBatch]:
        """Return the leaders' replies, and which connections were lost after that."""
        ...

    def flush_replies(self) -> None:
        """Send the replies of this iteration."""
        ...


class QueryWaiter(Protocol):
    """A read, or the watchers of a query, waiting for a run in the worker."""

    def is_waiting(self, now_ms: int) -> bool:
        """Return whether the result is still wanted."""
        ...

    def begin(self, now_ms: int) -> bool:
        """Note that the run reads the present state. If this returns False, `end` is not called."""
        ...

    def end(self, code: Code, body: bytes, index: int, now_ms: int) -> None:
        """Take the result from the state at `index`, or a refusal, which may precede `begin`."""
        ...


RunInWorker = Callable[[bytes, QueryWaiter], None]
"""Queues a query that was too long for the node."""


class SnapshotLimits(NamedTuple):
    """When a node takes snapshots, and how fast it writes and sends them.

    It takes one when the log since the last one reaches `min_log_bytes` or `size_percent` of that
    snapshot's size, whichever is more.
    """

    min_log_bytes: int = 64 << 20
    size_percent: int = 100
    slice_ms: int = 1
    chunk_bytes: int = 256 << 10
    window_chunks: int = 4
    max_bytes_per_s: int = 64 << 20


class Limits(NamedTuple):
    """The limits of one node; see configs/default.toml."""

    max_waiting_requests: int = 10_000
    max_parked_requests: int = 1_000
    park_ms: int = 600
    max_session_requests: int = 4_000
    max_uncommitted_bytes: int = 64 << 20
    max_request_bytes: int = (1 << 20) - 4096
    apply_slice_ms: int = 5
    sync_slow_ms: int = 50
    digest_interval: int = 1024
    session_terms: SessionLimits = SessionLimits()
    store_bounds: Bounds = Bounds()
    lease_reads: bool = False
    snapshots: SnapshotLimits = SnapshotLimits()
