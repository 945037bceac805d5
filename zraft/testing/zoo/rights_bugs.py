"""Planted bugs around users and rights. `zraft.testing.zoo.catalog` names them."""

from __future__ import annotations

from zraft.machine.rights.table import FORMAT, UserTable
from zraft.protocol.client import ANONYMOUS
from zraft.protocol.entries import pack


def head_without_last_id(self: UserTable) -> bytes:
    """Leave it to a restore to find the last id, among the users that still exist."""
    return pack((FORMAT, self.version, ANONYMOUS, self._secret))


def revoke_nothing(*_arguments: object) -> list[object]:
    """Check a watch only when it begins."""
    return []
