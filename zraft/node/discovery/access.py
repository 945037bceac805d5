"""Authorization of tcp connections: the role of each CURVE key (`transport.gate.Access`).

    the keys of the members' hosts     from `MemberTable`; they have every permission
    other keys                         the replicated table, which the log changes

The table reflects only what this node has applied, which is little right after a start. So
`known.json` is used until the applied index has caught up with it.
"""

from collections.abc import Callable

from zraft.core.model import MemberId
from zraft.machine.replica import Replica
from zraft.node.discovery.member_table import MemberTable
from zraft.topology.addresses import KnownKey, KnownMembers
from zraft.topology.keys import Role, user_in

_FIXED_ROLES = {role.value: role for role in Role if role is not Role.USER}


def ignore(_key: bytes) -> None:
    """Ignore an unknown key."""


class NodeAccess:
    """A node's implementation of `Access`. It calls `on_unknown_peer` for a key without a role."""

    def __init__(self, host_key: bytes, where: MemberTable, known: KnownMembers | None) -> None:
        """`host_key`: this host's public key, which the local command line uses as well."""
        self.on_unknown_peer: Callable[[bytes], None] = ignore
        self._host_key = host_key
        self._where = where
        self._known = known
        early = [] if known is None else known.keys
        self._cached_roles = {bytes.fromhex(k.key): k.role for k in early}
        self._replica: Replica | None = None

    def attach(self, replica: Replica) -> None:
        """Use this replica's key table from now on."""
        self._replica = replica

    def role_of(self, key: bytes) -> Role | None:
        """Return a key's role; None if it is unknown or revoked."""
        if key == self._host_key:
            return Role.HOST
        if self.is_revoked(key):
            return None
        role = self._role_of(key)
        if role is None:
            self.on_unknown_peer(key)
        return role

    def _role_of(self, key: bytes) -> Role | None:
        if key in self._where.host_keys:
            return Role.HOST
        role = self._stored_role(key)
        return _FIXED_ROLES.get(role) or (Role.USER if user_in(role) else None)

    def user_of(self, key: bytes) -> int:
        """Return the id of the user of a key whose role is `Role.USER`."""
        return user_in(self._stored_role(key))

    def _stored_role(self, key: bytes) -> str:
        if self._replica is None or self.uses_cache:  # ZAP is answered while the node loads
            return self._cached_roles.get(key, "")
        grant = self._replica.keys.find(key)
        return "" if grant is None else grant.role.decode()

    def is_revoked(self, key: bytes) -> bool:
        """Return whether a key had a role and will never have one again."""
        if self._replica is None:
            return False
        grant = self._replica.keys.find(key)
        if grant is None:
            return self._replica.keys.is_revoked(key)
        return grant.is_over(self._replica.applied.log_time_ms)

    def key_of(self, member: MemberId) -> bytes:
        """Return the key of a member's host; empty if it is not known."""
        info = self._where.members.get(member)
        return b"" if info is None else info.key

    @property
    def uses_cache(self) -> bool:
        """Whether `known.json` has newer keys than the table."""
        applied_index = 0 if self._replica is None else self._replica.applied.index
        return self._known is not None and applied_index < self._known.index

    def keys(self) -> list[KnownKey]:
        """Return all keys except the hosts', in the format of `known.json`."""
        if self.uses_cache:
            assert self._known is not None, "early"
            return self._known.keys
        assert self._replica is not None, "not early"
        return keys_of(self._replica)


def keys_of(replica: Replica) -> list[KnownKey]:
    """Return the replicated table of keys, in the format of `known.json`."""
    return [
        KnownKey(key.hex(), grant.role.decode(), grant.label.decode(errors="replace"))
        for key, grant in replica.keys
    ]
