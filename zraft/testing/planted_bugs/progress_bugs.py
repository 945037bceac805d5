"""Planted bugs that stop a healthy cluster, with dead connections or slow disks and links.

`zraft.testing.planted_bugs.catalog` names them.
"""

from __future__ import annotations

from zraft.client.engine.core import ClientCore
from zraft.client.engine.pending import Pending

_on_replaced = ClientCore.on_replaced


def do_nothing(*_args: object, **_kwargs: object) -> None:
    """Leave out a step that only progress depends on."""


def leave_subscriptions(self: ClientCore, key: int, now_ms: int) -> list[Pending]:
    """Replace a connection, and let its subscriptions wait on the old one."""
    node = self.nodes[key]
    left = [pending for pending in node.in_flight.values() if pending.subscription is not None]
    for pending in left:
        node.take(pending.wire_id)
    return _on_replaced(self, key, now_ms)
