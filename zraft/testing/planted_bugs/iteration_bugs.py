"""Planted bugs in a node's iterations: outdated input, and passes skipped although there is work.

`zraft.testing.planted_bugs.catalog` names them.
"""

from typing import Any, cast

from zraft.core.model import MemberId
from zraft.core.raft import Raft
from zraft.node.server.iteration import Iteration
from zraft.transport.base import Peers

_on_applied = Raft.on_applied
_run = Iteration.run
_run_quickly = Iteration.run_quickly


def take_messages_at_the_old_time(self: Iteration, now_ms: int) -> int:
    """Handle the peers' messages with the time that was read before they were received."""
    messages = self._peers.receive(self._inbox_frames)
    for message in messages:
        self._server.on_message(message, now_ms=now_ms)
    self.inputs += len(messages)
    return now_ms


class _PeersWithoutIncarnations:
    """A peer port that does not tell which incarnations it has heard."""

    def __init__(self, peers: Peers) -> None:
        self._peers = peers

    def __getattr__(self, name: str) -> Any:
        return getattr(self._peers, name)

    def incarnation(self, peer: MemberId) -> int:
        return 0


def run_with_any_hint(self: Iteration) -> bool:
    """Pass every peer-down hint to the core, even if a later incarnation was heard."""
    peers = self._peers
    self._peers = cast("Peers", _PeersWithoutIncarnations(peers))
    try:
        return _run(self)
    finally:
        self._peers = peers


def apply_without_another_pass(self: Raft, index: int) -> None:
    """Forget that the next committed entries can be handed out now."""
    had_work = self.has_work
    _on_applied(self, index)
    self.has_work = had_work


def run_with_the_old_deadline(self: Iteration, now_ms: int, **inputs: bool) -> None:
    """Keep the time of the next full iteration, whatever timers this iteration has set."""
    planned = self.quick_until_ms, self._wake_ms
    _run_quickly(self, now_ms, **inputs)
    if min(self._wake_ms, *planned) > now_ms:
        self.quick_until_ms, self._wake_ms = planned
