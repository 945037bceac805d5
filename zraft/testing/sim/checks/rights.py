"""A reference model of users and rights, with a plain set of keys for each user at each index.

It learns the user of a write from the client, not from the entry, so it notices one that is lost.
"""

from bisect import bisect_right
from operator import attrgetter
from typing import NamedTuple

from zraft.core.log import RaftLog
from zraft.core.model import EntryId
from zraft.machine.kv.commands import in_range
from zraft.machine.rights import messages
from zraft.machine.rights.messages import ROOT
from zraft.machine.rights.ranges import KeyRange, Mode
from zraft.protocol.client import ANONYMOUS

KEYS = (b"team/a", b"team/b", b"team/c", b"team/d")
"""Each range of a right or a request begins at one of these, and ends at a later one or `END`."""
END = b"team/e"

Uses = frozenset[tuple[Mode, bytes]]


def uses(mode: Mode, start: bytes, end: bytes | None = None) -> Uses:
    """Return each reading and writing that a mode allows in a range."""
    keys = [key for key in KEYS if in_range(key, start, end)]
    return frozenset((one, key) for one in (Mode.READ, Mode.WRITE) if one & mode for key in keys)


_ALL = uses(Mode.READWRITE, KEYS[0], END)


class Claim(NamedTuple):
    """The user of a request, and what the request reads and writes."""

    user: int
    needs: Uses


class RightsModel:
    """Follows the committed changes of users, all of which come from the owner."""

    def __init__(self) -> None:
        self.claims: dict[bytes, Claim] = {}
        """Those of the writes, by their unique bodies."""
        self.ids: dict[str, int] = {}
        """The latest id of each name, even after its deletion."""
        self.users: dict[str, set[str]] = {}
        self.roles: dict[str, dict[KeyRange, Mode]] = {}
        self._is_enabled = False
        self._changes = [EntryId(0, 0)]
        self._allowed = [{ANONYMOUS: _ALL}]  # after each of those

    def permits(self, claim: Claim, index: int) -> bool:
        """Return whether a request may run once everything up to an index is applied."""
        return claim.needs <= self.allowed_at(index).get(claim.user, frozenset())

    def allowed_at(self, index: int) -> dict[int, Uses]:
        """Return what each user may do once everything up to an index is applied."""
        return self._allowed[bisect_right(self._changes, index, key=attrgetter("index")) - 1]

    def last_change_in(self, log: RaftLog) -> int:
        """Return the index of the last committed change that a node's log or snapshot holds."""
        return next(
            index
            for index, term in reversed(self._changes)
            if index <= log.compacted.index or log.term(index) == term
        )

    def on_change(self, entry: EntryId, body: bytes) -> None:
        """Apply a USERS entry."""
        self._change(messages.decode_change(body))
        allowed = {self.ids[name]: self._uses_of(roles) for name, roles in self.users.items()}
        self._changes.append(entry)
        self._allowed.append(allowed if self._is_enabled else allowed | {ANONYMOUS: _ALL})

    def _uses_of(self, roles: set[str]) -> Uses:
        if ROOT in roles:
            return _ALL
        rights = [uses(mode, *keys) for role in roles for keys, mode in self.roles[role].items()]
        return frozenset().union(*rights)

    def _change(self, change: messages.Change) -> None:  # a table
        users, roles = self.users, self.roles
        match change:
            case messages.AddUser(name) if name not in users:
                users[name], self.ids[name] = set(), max(self.ids.values(), default=ANONYMOUS) + 1
            case messages.DeleteUser(name):
                users.pop(name, None)
            case messages.GrantRole(name, role) if name in users and role in {ROOT, *roles}:
                users[name].add(role)
            case messages.RevokeRole(name, role) if name in users:
                users[name].discard(role)
            case messages.AddRole(role):
                roles.setdefault(role, {})
            case messages.DeleteRole(role):
                roles.pop(role, None)
                self.users = {name: held - {role} for name, held in users.items()}
            case messages.GrantRights(role, [(start, end, mode)]) if role in roles:
                roles[role][start, end] = mode
            case messages.RevokeRights(role, [keys]) if role in roles:
                roles[role].pop(keys, None)
            case messages.EnableAuth() if ROOT in users.get(ROOT, ()):
                self._is_enabled = True
            case messages.DisableAuth():
                self._is_enabled = False
            case _:
                pass  # it is refused
