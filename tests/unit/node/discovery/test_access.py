"""Whose key may do what, as one node knows it: by its log, and before that by `known.json`."""

import msgspec
import pytest

from zraft.core.model import Command, Configuration, EntryType, MemberInfo
from zraft.machine.authorized_keys import AddKey, KeyChange, RevokeKey
from zraft.machine.kv.store import KV
from zraft.machine.levels import encode_level
from zraft.machine.replica import Replica
from zraft.node.discovery.access import NodeAccess
from zraft.node.discovery.member_table import MemberTable
from zraft.protocol.entries import EntryCodec
from zraft.topology.addresses import KnownKey, KnownMembers
from zraft.topology.keys import KEY_BYTES, Role

OWN, OTHER, LAPTOP, TABLET = (bytes([letter]) * 32 for letter in b"oxlt")
KNOWN = KnownMembers(
    cluster_id="",
    index=3,
    members=[],
    keys=[KnownKey(LAPTOP.hex(), "reader", ""), KnownKey(TABLET.hex(), "from a newer version", "")],
)


class Node:
    """A node with its access; `strangers` counts the calls."""

    def __init__(self, known: KnownMembers | None = None) -> None:
        self.where = MemberTable([MemberInfo(1, "n1", "10.0.0.1:21000/0", OWN)])
        self.replica = Replica(KV())
        self.access = NodeAccess(OWN, self.where, known)
        self.access.attach(self.replica)
        self.strangers = 0
        self.access.on_unknown_peer = self._on_stranger
        self._apply(Command(encode_level(3), EntryType.LEVEL))

    def _on_stranger(self, key: bytes) -> None:
        assert len(key) == KEY_BYTES
        self.strangers += 1

    def _apply(self, command: Command) -> None:
        index = self.replica.applied.index + 1
        payload = EntryCodec().encode(command, term=1, log_time_ms=index * 1000)
        self.replica.apply(index, payload)

    def apply(self, change: KeyChange) -> None:
        """Apply an entry that changes the keys; a second of log time passes."""
        self._apply(Command(msgspec.msgpack.encode(change), EntryType.ACCESS))


def test_keys_of_hosts_and_others_have_their_roles_until_they_go() -> None:
    """A revoked key is no stranger: nobody has to be asked about it."""
    node = Node()
    assert node.access.role_of(OWN) is Role.HOST
    assert node.access.role_of(LAPTOP) is None
    assert node.strangers == 1
    node.apply(AddKey(LAPTOP, b"admin", b"laptop", 0, 0))
    assert node.access.role_of(LAPTOP) is Role.ADMIN
    node.apply(RevokeKey(LAPTOP))
    assert node.access.role_of(LAPTOP) is None
    assert node.access.is_revoked(LAPTOP)
    assert node.strangers == 1
    members = Configuration((1, 2), 9, members=(MemberInfo(2, "n2", "10.0.0.2:21000/0", OTHER),))
    node.where.follow(members, members)
    assert node.access.role_of(OTHER) is Role.HOST
    assert (node.access.key_of(1), node.access.key_of(2), node.access.key_of(3)) == (
        OWN,
        OTHER,
        b"",
    )
    alone = Configuration((1,), 10)
    node.where.follow(alone, alone)
    assert node.access.role_of(OTHER) is None


def test_a_key_whose_time_is_over_is_revoked_before_the_log_sweeps_it() -> None:
    """By the log time of the last applied entry."""
    node = Node()
    node.apply(AddKey(LAPTOP, b"client", b"", 500, 0))
    assert node.access.role_of(LAPTOP) is Role.CLIENT
    node.apply(RevokeKey(TABLET))
    assert node.access.is_revoked(LAPTOP)


@pytest.mark.parametrize("key", [LAPTOP, TABLET])
def test_the_file_counts_until_the_log_is_as_new(key: bytes) -> None:
    """A node that starts has applied little, and its clients are there at once."""
    node = Node(KNOWN)
    assert node.access.role_of(key) is (Role.READER if key == LAPTOP else None)
    assert node.access.keys() == KNOWN.keys
    for _ in range(2):
        node.apply(RevokeKey(OTHER))
    assert node.access.role_of(LAPTOP) is None
    assert node.access.keys() == []


@pytest.mark.parametrize("known", [None, msgspec.structs.replace(KNOWN, index=0, keys=[])])
def test_a_node_that_loads_without_cached_keys_knows_only_the_hosts(known) -> None:
    """Its gate answers before there is a replica."""
    access = NodeAccess(OWN, MemberTable([MemberInfo(2, "n2", "10.0.0.2:21000/0", OTHER)]), known)
    assert [access.role_of(key) for key in (OWN, OTHER, LAPTOP)] == [Role.HOST, Role.HOST, None]
