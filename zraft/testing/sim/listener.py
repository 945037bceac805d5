"""The interface for observing a simulated run."""

from __future__ import annotations

from typing import TYPE_CHECKING, Literal

from zraft.core.messages import Message
from zraft.core.model import MemberId
from zraft.core.notices import Notice

if TYPE_CHECKING:
    from zraft.testing.sim.world import World

ProcessEvent = Literal["started", "stopped", "killed", "paused", "resumed"]


class Listener:
    """An observer whose methods do nothing; `Recorder` overrides them."""

    def on_world(self, world: World) -> None:
        """Called once the world is built, before anything happens."""

    def on_life(self, member_id: MemberId, what: ProcessEvent) -> None:
        """Called when a process starts, ends, is paused or is resumed."""

    def on_notice(self, member_id: MemberId, notice: Notice) -> None:
        """Called for each notice from a core."""

    def on_sent(self, message: Message) -> None:
        """Called when a message is sent."""

    def on_lost(self, message: Message) -> None:
        """Called when a message is dropped by a fault, or because its receiver is down."""

    def on_arrived(self, message: Message) -> None:
        """Called when a message is delivered; `message` is the object that was sent."""
