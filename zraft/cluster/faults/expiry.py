"""Ends a lease at once, for `Faults.expire`, with requests that no other fault touches."""

from __future__ import annotations

import os
import secrets
from collections import deque
from collections.abc import Coroutine
from contextlib import suppress
from typing import TYPE_CHECKING, Any

import zmq

from zraft import clock
from zraft.advice import suggest
from zraft.cluster.connect.supervisors.record import supervisor_dir
from zraft.cluster.faults.views import FaultView, check_allowed
from zraft.errors import ControlError, InvalidCommand, NotFound, Unavailable, ZraftError
from zraft.faults.calls.armed import calls_dir
from zraft.faults.calls.call import LeasedKey
from zraft.faults.calls.counters import Counters
from zraft.faults.calls.kinds import key_text
from zraft.faults.calls.store import Store, lock_prefixes
from zraft.protocol.client import EXEMPT, Code, Consistency, Reply, Request
from zraft.protocol.node import FaultRule
from zraft.protocol.wire import decode_replies, encode_requests
from zraft.text import printable
from zraft.topology.paths import read_keys
from zraft.transport.tcp import connect

if TYPE_CHECKING:
    from zraft.cluster.control import Cluster

ATTEMPT_MS = 1_000
RETRY_MS = 50
TIMEOUT_MS = 15_000


def find_lease(cluster: Cluster, target: object, *, is_prefix: bool) -> tuple[bytes, int]:
    """Return the key of a target, if that is known, and its lease; NotFound if it has none."""
    check_allowed(cluster.file)
    store = Store(_Requester(cluster).ask)
    if not isinstance(target, bytes):
        lease = _id_of(target)
        if not (lease and _run(store.has_lease(lease))):
            raise NotFound(f"there is no lease {lease}", try_=suggest("lease list"))
        return b"", lease
    places = [(target, is_prefix)]
    places += [] if is_prefix else [(prefix, True) for prefix in lock_prefixes(target)]
    for key, is_range in places:
        if key and (holder := _run(store.holder(key, is_prefix=is_range))) is not None:
            return holder
    raise NotFound(
        f'no lease holds "{printable(key_text(target))}"',
        why="it is neither a key with a lease, nor a lock or election that is held",
        try_="to end the lease of its next holder, add --nth 1 (in Python: nth=1)",
    )


def revoke(cluster: Cluster, fault: FaultView) -> None:
    """End the lease that a fault names, and count that as its hit. If that fails, heal it."""
    assert fault.calls is not None, "it is a fault of calls"
    try:
        with suppress(InvalidCommand):  # it has ended meanwhile
            _run(Store(_Requester(cluster).ask).revoke(fault.calls.lease))
    except ZraftError:
        cluster.faults.heal(fault.id)
        raise
    rule = FaultRule(**fault.fields(), id=fault.id)
    Counters(calls_dir(supervisor_dir(cluster.directory)), rule).claim()


class QuickLeases:
    """Finds holders and ends leases, for a caller that cannot wait: each request is tried once."""

    def __init__(self, cluster: Cluster) -> None:
        self._store = Store(_Requester(cluster, RETRY_MS).ask)

    def current_holder(self, earlier: LeasedKey) -> LeasedKey | None:
        """Return the holder of the lock that this key holds, held or waits for."""
        return _run(self._store.current_holder(earlier))

    def revoke(self, lease: int) -> int:
        """End a lease; return the revision."""
        return _run(self._store.revoke(lease))


def _id_of(target: object) -> int:
    """Return the id of a lease. That of etcd has a sign, and a lock has its lease in a field."""
    lease = getattr(target, "lease", target)
    lease = getattr(lease, "id", lease)
    if type(lease) is not int:
        raise ControlError(
            f"a {type(target).__name__} has no lease",
            try_="give a lock that is held, a lease, its id, or a key",
        )
    return lease % (1 << 64)


def _run[Result](work: Coroutine[Any, Any, Result]) -> Result:
    """Run a coroutine that never suspends, and return its result."""
    try:
        work.send(None)
    except StopIteration as end:
        result: Result = end.value
        return result
    raise AssertionError("it has suspended")


class _Requester:
    """Sends requests that may be repeated to one node after another."""

    def __init__(self, cluster: Cluster, timeout_ms: int = 0) -> None:
        self._file = cluster.file
        self._timeout_ms = timeout_ms or TIMEOUT_MS
        self._names = deque(cluster.file.names)  # first the one that answered last
        self._keys = read_keys(cluster.directory, cluster.file)

    async def ask(self, body: bytes, consistency: Consistency) -> bytes:
        ends_ms = clock.now_ms() + self._timeout_ms
        with zmq.Context() as context:
            while clock.now_ms() < ends_ms:
                request = Request(secrets.randbits(64), 0, 0, 0, ATTEMPT_MS, consistency, 0, body)
                reply = self._attempt(context, self._names[0], request)
                if reply is not None and reply.code == Code.OK:
                    return reply.body
                if reply is not None and reply.code == Code.INVALID:
                    why = reply.body.decode(errors="replace")
                    raise InvalidCommand("the state machine refuses requests for leases", why=why)
                self._names.rotate(-1)
                clock.pause(RETRY_MS)
        raise Unavailable(
            "the lease may still exist",
            why="no leader has answered",
            try_=suggest("cluster status"),
        )

    def _attempt(
        self, context: zmq.Context[zmq.Socket[bytes]], name: str, request: Request
    ) -> Reply | None:
        with context.socket(zmq.DEALER) as socket:
            socket.setsockopt(zmq.LINGER, 0)
            socket.setsockopt(zmq.ROUTING_ID, EXEMPT + os.urandom(8))
            connect(socket, self._file.endpoint(name, "client"), self._keys)
            socket.send(encode_requests(self._file.cluster_bytes, [request]), zmq.NOBLOCK)
            return decode_replies(socket.recv())[1][0] if socket.poll(2 * ATTEMPT_MS) else None
