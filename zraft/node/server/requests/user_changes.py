"""The changes of users that a node's log holds, and that the node has not applied.

A node applies only what it knows to be committed. After a start, and whenever it has no leader, its
table of users may therefore be older than its own log. The node cannot tell whether such an entry
is committed, so it must assume that the entry is, and that the table is outdated.

The log is searched only when a caller asks, and each entry only once. So writes pay nothing.
"""

from bisect import bisect_right
from collections.abc import Sequence
from operator import attrgetter
from typing import NamedTuple

from zraft.core.log import RaftLog
from zraft.core.model import EntryId
from zraft.machine.base import CommandError
from zraft.machine.replica import Replica
from zraft.machine.rights.messages import ROOT, EnableAuth, GrantRole, decode_change
from zraft.protocol.entries import decode_entry, user_changes

_INDEX = attrgetter("entry.index")


class _Change(NamedTuple):
    """A USERS entry, and what it means for anonymous callers."""

    entry: EntryId
    enables_auth: bool = False
    makes_root: bool = False  # `EnableAuth` is refused until the user root has the role root


class UnappliedChanges:
    """Tells whether a replica's table of users is older than its node's log."""

    def __init__(self, log: RaftLog, replica: Replica) -> None:
        self._log = log
        self._replica = replica
        self._changes: list[_Change] = []  # in the order of the log
        self._searched = log.compacted  # `_changes` has every change up to this entry

    def add_released(self, changes: Sequence[tuple[int, bytes]]) -> None:
        """Take `Released.user_changes` at a start. Until then, any released entry may be one."""
        self._changes = [self._describe(index, payload) for index, payload in changes]
        self._searched = self._id_of(self._log.released_index)

    def affect_users(self) -> bool:
        """Return whether the rights of any user may have been replaced."""
        if self._replica.applied.index == self._log.last_index:
            return False
        if not self._search() or self._changes:
            return True
        guard = self._replica.guard
        return self._is_restoring() and guard.restored_table.version != guard.table.version

    def affect_anonymous(self) -> bool:
        """Return whether authentication may have been enabled."""
        if self._replica.applied.index == self._log.last_index:
            return False
        if not self._search():
            return True
        guard = self._replica.guard
        table = guard.restored_table if self._is_restoring() else guard.table
        root = table.users.get(ROOT)
        has_root = root is not None and ROOT in root.roles
        for change in self._changes:
            has_root |= change.makes_root
            if change.enables_auth and has_root:
                return True
        return table.is_enabled and not guard.table.is_enabled

    def affect_gateway(self) -> bool:
        """Return the answer for etcd's clients, which are users only while authentication is on."""
        return self.affect_users() if self._replica.users.is_enabled else self.affect_anonymous()

    def _is_restoring(self) -> bool:
        return self._replica.applied.index < self._log.compacted.index

    def _search(self) -> bool:
        """Bring `_changes` up to date. Return False if a part of the log cannot be searched."""
        log, replica = self._log, self._replica
        if self._is_restoring() and replica.guard.restored_index < log.compacted.index:
            return False
        floor = max(replica.applied.index, log.compacted.index)
        changes = self._changes
        del changes[: bisect_right(changes, floor, key=_INDEX)]
        while changes and not self._is_in_log(changes[-1].entry):
            changes.pop()
        if self._is_in_log(self._searched):
            floor = max(floor, self._searched.index)
        else:  # a leader has replaced the end of the log, or a snapshot its beginning
            floor = max(floor, min(self._searched.index, log.released_index))
            del changes[bisect_right(changes, floor, key=_INDEX) :]
        if floor < log.released_index:
            return False
        payloads = log.payloads_after(floor)
        for position, payload in user_changes(payloads):
            changes.append(self._describe(floor + 1 + position, payload))
        self._searched = log.last_id
        return True

    def _is_in_log(self, entry: EntryId) -> bool:
        return self._log.term(entry.index) == entry.term

    def _id_of(self, index: int) -> EntryId:
        term = self._log.term(index)
        assert term is not None, "the entry is in the log"
        return EntryId(index, term)

    def _describe(self, index: int, payload: bytes) -> _Change:
        try:
            change = decode_change(decode_entry(payload).body)
        except CommandError:
            return _Change(self._id_of(index))
        makes_root = change == GrantRole(ROOT, ROOT)
        return _Change(self._id_of(index), isinstance(change, EnableAuth), makes_root)
