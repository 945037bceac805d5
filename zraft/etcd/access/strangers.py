"""Limits the memory that unauthenticated clients can use, on a port that requires credentials.

They have a small budget of their own, so they take nothing from the others. Logins and health
probes are in it too. So that these go on, it evicts at once whatever waits for a client, or for
admission.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager

from zraft import clock
from zraft.config import MIB
from zraft.etcd.access.auth import Authenticator
from zraft.etcd.http.connection import Exchange
from zraft.etcd.rpc.call import Call
from zraft.etcd.rpc.limits import MemoryBudget

SHARE = 16  # their budget is one part in so many of the main one, and comes on top of it
MIN_BYTES = MIB


class Strangers:
    """Chooses the budget of each call and connection. On an open port, there is only one."""

    def __init__(self, main: MemoryBudget, auth: Authenticator) -> None:
        self._main = main
        self._auth = auth
        self._own = MemoryBudget(max(MIN_BYTES, main.limit_bytes // SHARE), stalled_ms=0)
        self.budget = self._own if auth.is_required else main
        """That of every new connection."""

    def budget_of(self, exchange: Exchange) -> MemoryBudget:
        """Return the budget for a request. Its own credential decides, not its connection's."""
        if not self._auth.is_required:
            return self._main
        if not self._auth.knows(exchange):
            return self._own
        exchange.connection.charge_to(self._main)
        return self._main

    def admit(self, exchange: Exchange, call: Call) -> None:
        """Move a call to the main budget, whose credential may be newer than its request."""
        call.charge_to(self._main)
        exchange.connection.charge_to(self._main)

    @contextmanager
    def unverified(self, exchange: Exchange, call: Call, end: Callable[[], None]) -> Iterator[None]:
        """Let a call that waits for a table or a hash give way to newer ones, by `end`.

        While a node starts, its table is empty, so this may be every call for some seconds.
        """
        waiting = _Unverified(exchange, call, end)
        if call.budget is not self._main:
            self._own.senders[waiting] = clock.now_ms()
        try:
            yield
        finally:
            self._own.senders.pop(waiting, None)

    @contextmanager
    def expendable(self, exchange: Exchange, call: Call) -> Iterator[None]:
        """Let a stranger's stream, which may last indefinitely, give way to newer calls."""
        stream = _Stream(exchange, call)
        if call.budget is not self._main:
            self._own.expendable[stream] = clock.now_ms()
        try:
            yield
        finally:
            self._own.expendable.pop(stream, None)


class _Unverified:
    """Implements `WaitingCall`."""

    def __init__(self, exchange: Exchange, call: Call, end: Callable[[], None]) -> None:
        self._exchange = exchange
        self._call = call
        self._end = end

    def evict(self) -> None:
        self._call.release()
        self._exchange.drop_unread()  # or its whole connection would be evicted next
        self._end()


class _Stream:
    """Implements `WaitingCall`."""

    def __init__(self, exchange: Exchange, call: Call) -> None:
        self._exchange = exchange
        self._call = call

    def evict(self) -> None:
        self._call.release()
        self._exchange.abort()
