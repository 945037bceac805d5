# Generated from zraft/client/aio/queueing/claim_leases.py by scripts/unasync.py: edit that file.
"""A lease that serves the claims of several jobs, one after another."""

import threading
from contextlib import suppress

from zraft import clock
from zraft.client.sync.leases import KeyLease
from zraft.client.recipes.keepalive import OUTAGES, HeldLease, MovingWatch
from zraft.client.values.arguments import to_ttl_ms


class ClaimLease(KeyLease):
    """One job's part of such a lease. It has its own `lost`, and its `left` ends with the job."""

    _watch: MovingWatch | None = None

    def pass_on(self) -> ClaimLease:
        """End this part, and return the next one. The renewals go on."""
        assert self._hold is not None, "the lease was granted"
        heir = ClaimLease(self._client, self._ttl)
        heir._id, heir._redirection = self._id, self._redirection
        heir._hold, heir._renewal = self._hold, self._renewal
        heir._watch, heir._guard = self._watch, self._guard
        self._hold.set_only(heir._lost)
        self._hold = self._renewal = self._guard = self._watch = None
        return heir

    def revive(self) -> None:
        """Resume a lease that has expired only by this process's clock, before its job begins.

        The store does not count time without a leader. Giving up would cost the job an attempt.
        """
        assert self._hold is not None, "the lease was granted"
        sent_ms = clock.now_ms()
        with suppress(*OUTAGES):
            if not (self._client.idempotent().kv.renew(self.id)).over:
                self._stop(self._hold)
                self._lost, self._watch = self._client.make_event(), None
                self._start(HeldLease(self.id, to_ttl_ms(self._ttl), sent_ms, self._lost))

    def guard(self, key: bytes, token: int, revision: int, lost: threading.Event) -> None:
        """Count the lease as lost once this claim is gone. `lost` is the lease's own event."""
        assert self._hold is not None, "the key was put with this lease"
        if self._watch is None or not self._watch.move_to((key, token, revision)):
            self.unguard()
            self._watch = MovingWatch(self._hold, (key, token, revision))
            self._guard = self._client.run_in_background(self._watch.run)

    def unguard(self) -> None:
        """Stop watching the claim, because the holder is about to delete it."""
        if self._watch is not None and not self._watch.move_to(None):
            self._watch = None
            super().unguard()
