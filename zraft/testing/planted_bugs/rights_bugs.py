"""Planted bugs around users and rights. `catalog` names them."""

from zraft.machine.rights.table import FORMAT, UserTable
from zraft.node.server.requests.user_changes import UnappliedChanges
from zraft.protocol.client import ANONYMOUS
from zraft.protocol.entries import pack


def head_without_last_id(self: UserTable) -> bytes:
    """Leave it to a restore to find the last id, among the users that still exist."""
    return pack((FORMAT, self.version, ANONYMOUS, self._secret))


def revoke_nothing(*_arguments: object) -> list[object]:
    """Check a watch only when it begins."""
    return []


def forget_released(self: UnappliedChanges, _changes: object) -> None:
    """Look for changes of users only among the entries that a start keeps in memory."""
    self._searched = self._id_of(self._log.released_index)
