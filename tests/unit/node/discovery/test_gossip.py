"""Members that move and members that slept, without sockets: who says what to whom."""

import pytest

from tests.support.server_bench import ServerBench
from zraft.core.model import Configuration, MemberId, MemberInfo, Settings
from zraft.errors import DecodeError
from zraft.machine.levels import WITH_KEYS
from zraft.node.discovery.gossip import ASK_MS, Gossip
from zraft.node.discovery.member_table import MemberTable, to_known
from zraft.protocol.wire import Here
from zraft.topology.addresses import KnownMembers


def info(member: MemberId, host: int | None = None) -> MemberInfo:
    """Return member n on host 10.0.0.n, which has a key of its own."""
    return MemberInfo(
        member, f"n{member}", f"10.0.0.{host or member}:21000/0", bytes([member]) * 32
    )


class Bench(ServerBench):
    """Servers that each have a host, and what they say to each other."""

    def __init__(self, nodes: int, *, level: int = WITH_KEYS) -> None:
        super().__init__(nodes, settings=Settings(level=level))
        members = to_known(info(member) for member in self.ids)
        known = KnownMembers(cluster_id="", index=0, members=members)
        self.said: list[Here] = []
        self.where = {me: MemberTable([info(me)], known) for me in self.ids}
        self.moves = {me: self._moves(me, info(me).address) for me in self.ids}

    def _moves(self, me: MemberId, address: str) -> Gossip:
        server = self.servers[me]
        return Gossip(
            server.raft,
            server.replica,
            self.where[me],
            address=address,
            tell=self._tell,
        )

    def _tell(self, here: Here, now_ms: int) -> bool:
        del now_ms
        self.said.append(here)
        return True

    def relocate(self, me: MemberId, host: int) -> None:
        """Start a member again at another address."""
        self.where[me].set_local([info(me, host)])
        self.moves[me] = self._moves(me, info(me, host).address)

    def settle(self) -> None:
        """Let every node follow its log, and deliver what it says to those who know its key."""
        super().settle()
        for me in self.ids:
            if me in self.down:
                continue
            state = self.servers[me].raft.state
            self.where[me].follow(state.configuration, state.configurations.at(state.commit_index))
            self.moves[me].on_iteration(self.now_ms)
        while self.said:
            here = self.said.pop(0)
            receiver = self.where.get(here.dst)
            if receiver and here.src in receiver.members and self.reachable(here.src, here.dst):
                self.moves[here.dst].on_here(here, self.now_ms)


@pytest.mark.parametrize("level", [2, 3])
def test_after_bootstrap_the_addresses_get_into_the_log(level: int) -> None:
    """Once, in one entry, and not below level 3."""
    bench = Bench(3, level=level)
    bench.run_for(2_000)
    for server in bench.servers.values():
        members = server.raft.configuration.members
        assert members == (tuple(map(info, bench.ids)) if level == 3 else ())
    last = bench.servers[1].raft.last_id
    bench.run_for(2_000)
    assert bench.servers[1].raft.last_id == last


def test_a_member_that_moved_is_found_at_once_and_then_in_the_log() -> None:
    """It says so when it connects; the leader writes it down."""
    bench = Bench(3)
    bench.run_for(2_000)
    moved = bench.follower()
    bench.relocate(moved, 9)
    for other in bench.ids:
        if other != moved:
            bench.moves[moved].on_connected(other, bench.now_ms)
    bench.settle()
    assert all(bench.where[me].members[moved] == info(moved, 9) for me in bench.ids)
    bench.run_for(1_000)
    for server in bench.servers.values():
        assert info(moved, 9) in server.raft.configuration.members


def test_a_member_that_missed_joins_learns_the_member_list() -> None:
    """It hears no leader, and asks those whom it knows; its own log has none of it."""
    bench = Bench(3)
    bench.run_for(2_000)
    bench.down.add(3)
    newer = Configuration((2, 3, 7), 90, members=(info(2), info(3), info(7)))
    bench.where[2].learn(newer)
    sleeper, before = bench.moves[3], bench.servers[3].raft.configuration
    bench.servers[3].raft.state.leader_id = 0
    sleeper.on_iteration(bench.now_ms + ASK_MS)
    asked = [here for here in bench.said if here.src == 3 and here.dst == 2]
    bench.said.clear()
    bench.moves[2].on_here(asked[0], bench.now_ms)
    (answer,) = bench.said
    assert answer.members
    sleeper.on_here(answer, bench.now_ms)
    assert {*bench.where[3].members} == {2, 3, 7}
    assert info(7).key in bench.where[3].host_keys
    assert bench.servers[3].raft.configuration is before


def test_an_unknown_peer_triggers_gossip_at_most_once_a_second() -> None:
    """Anybody can knock, as often as he likes."""
    bench = Bench(3)
    bench.run_for(2_000)
    moves, now_ms = bench.moves[bench.leader()], bench.now_ms + ASK_MS
    for elapsed_ms in range(0, 2 * ASK_MS, 10):
        moves.on_unknown_peer()
        moves.on_iteration(now_ms + elapsed_ms)
    assert len(bench.said) == 2 * 2


@pytest.mark.parametrize("address", [b"", b"10.0.0.1", b"\xff:1/0"])
def test_what_is_no_address_is_refused(address: bytes) -> None:
    """No member says that."""
    bench = Bench(1)
    with pytest.raises(DecodeError):
        bench.moves[1].on_here(Here(2, 1, address, 0), 0)
