"""Who may talk to this node over tcp, and what they may do: see `transport.gate.Access`.

    the keys of the members' hosts     `Whereabouts`: they may do everything
    other keys                         the replicated table, which the log changes

The table is only as new as what this node has applied, which is little right after a start. So
until the log has caught up with `known.json`, that file counts.
"""

from __future__ import annotations

from collections.abc import Callable

from zraft.core.model import MemberId
from zraft.machine.replica import Replica
from zraft.node.discovery.member_table import Whereabouts
from zraft.topology.addresses import Known, KnownKey
from zraft.topology.keys import Role


def ignore(_key: bytes) -> None:
    """Take no note of a stranger."""


class NodeAccess:
    """`Access` of a node. `on_stranger` is told when somebody comes with a key without a role."""

    def __init__(self, host_key: bytes, where: Whereabouts, known: Known | None) -> None:
        """`host_key`: this host's public key, which its owner's command line uses as well."""
        self.on_stranger: Callable[[bytes], None] = ignore
        self._host_key = host_key
        self._where = where
        self._known = known
        early = [] if known is None else known.keys
        self._early = {bytes.fromhex(k.key): Role(k.role) for k in early if k.role in {*Role}}
        self._replica: Replica | None = None

    def attach(self, replica: Replica) -> None:
        """Ask this table from now on."""
        self._replica = replica

    def role_of(self, key: bytes) -> Role | None:
        """Return what a key may do; None if it is unknown or revoked."""
        if key == self._host_key:
            return Role.HOST
        if self.is_revoked(key):
            return None
        role = self._role_of(key)
        if role is None:
            self.on_stranger(key)
        return role

    def _role_of(self, key: bytes) -> Role | None:
        if key in self._where.host_keys:
            return Role.HOST
        if self.is_early:
            return self._early.get(key)
        assert self._replica is not None, "not early"
        grant = self._replica.keys.find(key)
        return None if grant is None else Role(grant.role.decode())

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
    def is_early(self) -> bool:
        """Whether `known.json` has newer keys than the table."""
        applied_index = 0 if self._replica is None else self._replica.applied.index
        return self._known is not None and applied_index < self._known.index

    def keys(self) -> list[KnownKey]:
        """Return the keys that are no host's, as `known.json` has them."""
        if self.is_early:
            assert self._known is not None, "early"
            return self._known.keys
        assert self._replica is not None, "not early"
        return [
            KnownKey(key.hex(), grant.role.decode(), grant.label.decode(errors="replace"))
            for key, grant in self._replica.keys
        ]
