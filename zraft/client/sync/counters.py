# Generated from zraft/client/aio/counters.py by scripts/unasync.py: edit that file.
"""`client.counter`: a number that all clients share."""

from __future__ import annotations

from zraft.client.sync.requests import BaseClient
from zraft.client.holding.wait_queue import recipe_prefix


class Counter:
    """A shared signed 64-bit counter that starts at 0. Increments are atomic and never conflict.

    Each `add` that returns was counted exactly once. No lease is involved, so pauses and clocks do
    not matter. A client that is cut off gets OutcomeUnknown; `client.resolve` tells what happened.
    """

    def __init__(self, client: BaseClient, name: str) -> None:
        self.key = recipe_prefix("counter", name) + b"value"
        self._client = client

    def add(self, by: int = 1, *, timeout: float | None = None) -> int:
        """Add a number, which may be negative; return the sum."""
        return (self._client.once().kv.incr(self.key, by, timeout=timeout)).value

    def get(self, *, timeout: float | None = None) -> int:
        """Return the number, with every `add` that returned before this call."""
        return int(self._client.kv.get(self.key, timeout=timeout) or 0)
