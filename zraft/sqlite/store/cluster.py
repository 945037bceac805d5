"""What the connections of a process to one cluster share: a client, a cache and a lease."""

from __future__ import annotations

import apsw

from zraft.client.net.threads import Process
from zraft.client.sync.client import Client
from zraft.client.sync.leases import KeyLease
from zraft.errors import ZraftError
from zraft.sqlite.store import errors
from zraft.sqlite.store.cache import Cache

LEASE_S = 10.0
"""For so long a killed writer keeps its turn. A shorter lease would not outlast a pause."""

ELSEWHERE = (
    "if it runs under another account or on another host: zraft key add NAME > FILE there,"
    " and name that file in ZRAFT_ACCESS_FILE here"
)


class SharedCluster:
    """One cluster, as the VFS uses it. Any thread may do so, and so may a fork."""

    def __init__(self, client: Client) -> None:
        self.client = client
        self._caches = {Process.current: Cache()}
        self._lease: KeyLease | None = None

    @property
    def cache(self) -> Cache:
        """The cache of this process. A fork gets its own: the parent's mutex may be locked."""
        process = Process.current
        return self._caches.get(process) or self._caches.setdefault(process, Cache())

    @property
    def is_gone(self) -> bool:
        """Whether the client can never work again: it does not follow its cluster's name."""
        return self.client.is_closed or (self._is_found and self.client.core.nodes.is_replaced)

    @property
    def _is_found(self) -> bool:
        return hasattr(self.client, "core")  # a lazy client has none until it finds its cluster

    def explain(self, error: ZraftError) -> apsw.Error:
        """Return what SQLite is told of a request that has failed."""
        if self.is_gone:
            return errors.gone(
                "this connection's cluster was restored, purged or stopped by a test"
            )
        if not self._is_found:
            # First, because a web server often has its own account, and there `cluster up` would
            # start a second, empty cluster.
            error.try_ = (ELSEWHERE, *error.try_)
        return errors.from_client(error)

    def lease(self) -> KeyLease:
        """Return the lease for this process's turns. It is renewed in the background."""
        while (lease := self._lease) is None or not lease.left:
            # No mutex during the request: gevent may have been patched in since it was made.
            fresh = KeyLease(self.client, LEASE_S)
            fresh.grant(timeout=self.client.timeout)  # even a full store has room for this kind
            with Process.lock:
                if self._lease is lease:
                    self._lease = fresh
                    return fresh
            fresh.end()  # another thread was faster
        return lease

    def revoke(self, lease: KeyLease, *, is_cut_off: bool) -> None:
        """End a lease with all its turns. In an outage, that goes on in the background."""
        with Process.lock:
            if self._lease is not lease:
                return
            self._lease = None
        lease.abandon(is_cut_off=is_cut_off)
