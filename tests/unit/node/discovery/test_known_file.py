"""`known.json`: when a node writes it, and when it leaves that to one that knows more."""

from pathlib import Path

import msgspec
import pytest

from zraft.core.model import Command, Configuration, EntryType, MemberInfo
from zraft.machine.kv.store import KV
from zraft.machine.replica import Replica
from zraft.node.discovery.access import NodeAccess
from zraft.node.discovery.known_file import KnownFile
from zraft.node.discovery.member_table import MemberTable
from zraft.protocol.entries import EntryCodec
from zraft.topology.addresses import KnownKey, KnownMembers, read_known

CLUSTER = "c" * 16
N1 = MemberInfo(1, "n1", "10.0.0.1:21000/0", b"1" * 32)
N2 = MemberInfo(2, "n2", "10.0.0.2:21000/0", b"2" * 32)


class Node:
    """A node of the host of n1, and what its log says."""

    def __init__(self, cluster: Path, name: str) -> None:
        self.where = MemberTable([N1])
        directory = cluster / name
        directory.mkdir()
        self.replica = replica = Replica(KV())
        access = NodeAccess(N1.key, self.where, read_known(cluster))
        access.attach(replica)
        self.file = KnownFile(directory, CLUSTER, where=self.where, replica=replica, access=access)

    def follow(self, index: int, *members: MemberInfo) -> None:
        """Apply a configuration, and run a turn."""
        ids = tuple(member.member_id for member in members)
        configuration = Configuration(ids, index, members=members)
        self.where.follow(configuration, configuration)
        self.file.on_iteration()


def names(known: KnownMembers | None) -> list[str]:
    return [] if known is None else [member.name for member in known.members]


def test_the_newest_knowledge_of_a_host_stays_in_its_file(tmp_path: Path) -> None:
    """Whoever wrote it: a node that lags does not overwrite it, and one that catches up may."""
    ahead, behind = Node(tmp_path, "n1"), Node(tmp_path, "n3")
    ahead.follow(9, N1, N2)
    behind.follow(5, N1)
    assert names(read_known(tmp_path)) == ["n1", "n2"]
    behind.follow(12, N1)
    assert names(read_known(tmp_path)) == ["n1"]
    found = read_known(tmp_path)
    assert found is not None
    assert found.index == 12


def test_nothing_is_left_beside_it_and_it_is_written_only_when_something_changed(
    tmp_path: Path,
) -> None:
    """What lies there that is no cluster's would stay after a purge."""
    node = Node(tmp_path, "n1")
    node.follow(9, N1, N2)
    path = tmp_path / "known.json"
    before = path.stat().st_ino
    node.file.on_iteration()
    assert path.stat().st_ino == before
    assert {entry.name for entry in tmp_path.iterdir()} == {"n1", "known.json"}
    assert list((tmp_path / "n1").iterdir()) == []


def test_a_key_that_was_revoked_meanwhile_leaves_the_file(tmp_path: Path) -> None:
    """The supervisor lets in whom it names: also after a start during which the log caught up."""
    laptop = KnownKey("aa" * 32, "admin", "laptop")
    known = KnownMembers(cluster_id=CLUSTER, index=3, members=[], keys=[laptop])
    (tmp_path / "known.json").write_bytes(msgspec.json.encode(known))
    node = Node(tmp_path, "n1")
    node.file.on_iteration()
    for index in range(1, 4):
        barrier = EntryCodec().encode(Command(b"", EntryType.BARRIER), term=1, log_time_ms=0)
        node.replica.apply(index, barrier)
    node.file.on_iteration()
    found = read_known(tmp_path)
    assert found is not None
    assert found.keys == []


@pytest.mark.parametrize("damage", [b"", b"{", b"[]"])
def test_a_damaged_file_is_rewritten(damage: bytes, tmp_path: Path) -> None:
    """It is a cache."""
    (tmp_path / "known.json").write_bytes(damage)
    Node(tmp_path, "n1").follow(9, N1)
    assert names(read_known(tmp_path)) == ["n1"]


def test_a_removed_host_is_remembered_across_a_restart_until_it_joins_again(tmp_path: Path) -> None:
    node = Node(tmp_path, "n1")
    node.follow(5, N1, N2)
    node.follow(9, N1)
    restarted = MemberTable([N1], read_known(tmp_path))
    assert restarted.former_member(N2.key) == "n2"
    assert N2.key not in restarted.host_keys
    node.follow(12, N1, N2._replace(member_id=7))
    assert node.where.former_member(N2.key) == ""
