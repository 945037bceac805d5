"""Planted bugs in the shortcuts of a busy node: passes that it skips although there is work.

`zraft.testing.zoo.catalog` names them.
"""

from __future__ import annotations

from zraft.core.raft import Raft
from zraft.node.server.turn import Turn

_on_applied = Raft.on_applied
_run_quickly = Turn.run_quickly


def apply_without_another_pass(self: Raft, index: int) -> None:
    """Forget that the next committed entries can be handed out now."""
    had_work = self.has_work
    _on_applied(self, index)
    self.has_work = had_work


def run_with_the_old_deadline(self: Turn, now_ms: int, **inputs: bool) -> None:
    """Keep the time of the next full turn, whatever timers this turn has set."""
    until_ms = self.quick_until_ms
    _run_quickly(self, now_ms, **inputs)
    if self.quick_until_ms > now_ms:
        self.quick_until_ms = until_ms
