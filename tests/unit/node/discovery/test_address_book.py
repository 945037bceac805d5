"""Whom a node connects to, and whom it tells that it left."""

from pathlib import Path
from types import SimpleNamespace
from typing import cast

import pytest

from tests.support.cluster_files import tcp_cluster_file
from tests.support.server_bench import ServerBench
from zraft.core.model import ChangeKind, Configuration, MemberChange, MemberId, MemberInfo
from zraft.errors import ControlError
from zraft.node.admin.members import MemberHandler
from zraft.node.discovery.address_book import AddressBook
from zraft.protocol.node import ChangeMembers, ChangeSpec
from zraft.transport.bulk import BulkSockets
from zraft.transport.peers import PeerSockets

CLUSTER = tcp_cluster_file()
N9 = MemberInfo(9, "n9", "10.0.0.9:21000/0", b"9" * 32)


class Lanes:
    """Lanes that connect to nobody until `connected`; `told` has heard that it left."""

    def __init__(self) -> None:
        self.peers: set[MemberId] = set()
        self.told: list[MemberId] = []
        self.connected = False
        self.rejections = SimpleNamespace(reject_removed=self._tell_removed)

    def _tell_removed(self, peer: MemberId, _index: int, _now_ms: int) -> bool:
        if self.connected:
            self.told.append(peer)
        return self.connected

    def has_peer(self, peer: MemberId) -> bool:
        """Return whether there is a lane."""
        return peer in self.peers

    def add_peer(self, peer: MemberId, _endpoint: str = "") -> None:
        """Make a lane."""
        self.peers.add(peer)

    def move_peer(self, _peer: MemberId, _endpoint: str) -> None:
        """Keep the lane."""


def test_a_member_that_is_let_in_again_does_not_hear_that_it_left(tmp_path: Path) -> None:
    """It would stop for good, and the node that told it ended with an error."""
    bench, lanes = ServerBench(1), Lanes()
    bench.down.add(9)
    book = AddressBook(tmp_path, CLUSTER, {}, 1)
    raft = bench.servers[1].raft
    book.attach(raft, cast("PeerSockets", lanes), cast("BulkSockets", Lanes()))

    def change(kind: ChangeKind) -> None:
        raft.change_members([MemberChange(kind, N9)], now_ms=bench.now_ms)
        bench.run_for(100)
        book.on_iteration(bench.now_ms)

    bench.run_for(1_000)
    change(ChangeKind.ADD_LEARNER)
    change(ChangeKind.REMOVE)
    book.on_unknown_peer(N9.key)
    change(ChangeKind.ADD_LEARNER)
    lanes.connected = True
    book.on_iteration(bench.now_ms)
    assert lanes.told == []


def test_nobody_connects_to_a_member_without_a_key(tmp_path: Path) -> None:
    """There is no such connection: trying ended every node, at each start."""
    book = AddressBook(tmp_path, CLUSTER, {}, 1)
    members = Configuration((1, 9), 5, members=(N9._replace(key=b""),))
    book.where.follow(members, members)
    assert book.endpoint(9, "peer") is None
    bench = ServerBench(1)
    server = bench.servers[1]
    add = ChangeSpec(kind="add", name="n9", member_id="9", address=N9.address)
    with pytest.raises(ControlError, match="not both"):
        MemberHandler(server.raft, server.replica, book).change(ChangeMembers(changes=[add]), 0)


def test_a_new_member_has_its_name_before_the_turn_ends(tmp_path: Path) -> None:
    bench = ServerBench(1)
    book = AddressBook(tmp_path, CLUSTER, {}, 1)
    raft = bench.servers[1].raft
    book.attach(raft, cast("PeerSockets", Lanes()), cast("BulkSockets", Lanes()))
    bench.run_for(1_000)
    raft.change_members([MemberChange(ChangeKind.ADD_LEARNER, N9)], now_ms=bench.now_ms)
    assert (book.name_of(9), book.name_of(8)) == ("n9", "0000000000000008")


def test_a_removed_member_is_told_only_once_its_name_resolves(tmp_path):
    bench, lanes, ips = ServerBench(1), Lanes(), {}
    bench.down.add(9)
    lanes.connected = True
    book = AddressBook(tmp_path, CLUSTER, {}, 1, read_numbers=lambda: ips)
    raft = bench.servers[1].raft
    book.attach(raft, lanes, Lanes())
    bench.run_for(1_000)
    for kind in (ChangeKind.ADD_LEARNER, ChangeKind.REMOVE):
        named = N9._replace(address="nine.test:21000/0")
        raft.change_members([MemberChange(kind, named)], now_ms=bench.now_ms)
        bench.run_for(100)
        book.on_iteration(bench.now_ms)
    book.on_unknown_peer(N9.key)
    book.on_iteration(bench.now_ms)
    assert lanes.told == []

    ips["nine.test"] = "10.0.0.9"
    book.on_unknown_peer(N9.key)
    book.on_iteration(bench.now_ms + 500)
    assert lanes.told == [9]
