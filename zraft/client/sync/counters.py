# Generated from zraft/client/aio/counters.py by scripts/unasync.py: edit that file.
"""`client.counter`: a number that all clients share."""

from zraft.client.sync.requests import BaseClient
from zraft.client.recipes.wait_queue import recipe_prefix


class Counter:
    """A shared signed 64-bit counter that starts at 0. Increments are atomic and never conflict.

    Each `add` that returns was counted exactly once. No lease is involved, so pauses and clocks do
    not matter. A client that is cut off gets OutcomeUnknown; `client.resolve` tells what happened.
    """

    def __init__(self, client: BaseClient, name: str) -> None:
        self.key = recipe_prefix("counter", name) + b"value"
        self._client = client

    def add(self, by: int = 1, *, timeout: float | None = None) -> int:
        """Add a number exactly once, and return the sum.

            client.counter("orders").add(5)  # 5

        Args:
            by: the integer to add, which may be negative.
            timeout: in seconds, for all retries together; None takes the client's.

        Raises:
            InvalidCommand: the sum does not fit into 64 bits.
            Unavailable, Busy: an outage; nothing changed, so you can try again.
            OutcomeUnknown: an outage; the write may or may not be applied.
        """
        return (self._client.once().kv.incr(self.key, by, timeout=timeout)).value

    def get(self, *, timeout: float | None = None) -> int:
        """Return the number, with every `add` that returned before this call.

            client.counter("orders").get()  # 0

        Args:
            timeout: in seconds, for all retries together; None takes the client's.

        Raises:
            Unavailable, Busy: the cluster did not answer in time.
        """
        return int(self._client.kv.get(self.key, timeout=timeout) or 0)
