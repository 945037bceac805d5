"""A state machine that reads a clock and so is non-deterministic, for the lesson `machines`."""

from zraft import clock
from zraft.machine.base import Ctx
from zraft.machine.kv.commands import Put, decode_command, encode_put
from zraft.machine.kv.store import KV


class ClockStore(KV):
    """The key-value store, but the value `now` becomes the time at which the node applies it."""

    def apply(self, ctx: Ctx, command: bytes) -> bytes:
        """Run one command; one that writes `now` has another effect on every node."""
        decoded = decode_command(command, self.level)
        if isinstance(decoded, Put) and decoded.value == b"now":
            command = encode_put(decoded.key, str(clock.monotonic_ns()).encode())
        return super().apply(ctx, command)

    def digest(self) -> int:
        """Hide the state, or zraft would repair the difference. The lesson is about Raft alone."""
        return 0
