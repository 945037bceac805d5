"""The level of the replicated state: who raises it and when, and what holds at each."""

import pytest

from tests.support.server_bench import ServerBench
from zraft.core.model import ChangeKind, Command, EntryType, MemberChange, MemberInfo, Settings
from zraft.errors import EXIT_CONFIG, DecodeError, LevelError
from zraft.machine.base import Ctx
from zraft.machine.kv.commands import encode_incr, encode_put
from zraft.machine.kv.results import decode_incr_result
from zraft.machine.kv.store import KV
from zraft.machine.levels import FIRST, NEWEST, Level, decode_level, encode_level
from zraft.machine.replica import Outcome, Replica
from zraft.machine.sections import SESSIONS
from zraft.protocol.client import Code
from zraft.protocol.entries import EntryCodec, decode_entry, pack, unpack

SECOND = Level(2, "0.2.0")
INCR = encode_incr(b"n", 1)


def bench_with(*levels: int) -> ServerBench:
    """Return running servers; the first one's program knows the levels up to `levels[0]`, …"""
    bench = ServerBench(len(levels))
    for server, level in zip(bench.servers.values(), levels, strict=True):
        server.raft.state.settings = Settings(level=level)
    bench.run_for(1_000)
    return bench


def upgrade(bench: ServerBench, member: int, level: int) -> None:
    """Let a member's program know more levels."""
    bench.servers[member].raft.state.settings = Settings(level=level)


def levels_of(bench: ServerBench) -> set[int]:
    return {server.replica.level.number for server in bench.servers.values()}


def test_the_level_rises_once_every_member_can_run_it() -> None:
    """One older program keeps all at the old level; its upgrade raises it without a restart."""
    bench = bench_with(2, 2, 1)
    assert levels_of(bench) == {1}
    upgrade(bench, 3, 2)
    bench.run_for(200)
    assert levels_of(bench) == {2}
    last = bench.servers[1].raft.last_id
    bench.run_for(2_000)
    assert bench.servers[1].raft.last_id == last, "it is raised once"


def test_a_single_node_raises_it_alone() -> None:
    """Nobody else has to be asked."""
    assert levels_of(bench_with(2)) == {2}


def test_a_member_that_is_down_keeps_the_old_level() -> None:
    """What it runs when it comes back is not known: a new leader asks anew."""
    bench = ServerBench(3)
    bench.down.add(3)
    for server in bench.servers.values():
        server.raft.state.settings = Settings(level=2)
    bench.run_for(1_000)
    assert levels_of(bench) == {1}
    bench.down.clear()
    bench.run_for(200)
    assert levels_of(bench) == {2}


def test_a_member_that_went_down_keeps_the_old_level() -> None:
    """It may come back with an older version, whatever it announced before in this term."""
    bench = bench_with(1, 1, 1)
    leader = bench.leader()
    gone, last = (member for member in bench.ids if member != leader)
    for member in (leader, gone):
        upgrade(bench, member, 2)
        bench.servers[member].levels.is_up_to_date = False
    bench.run_for(200)
    bench.down.add(gone)
    bench.run_for(1_000)
    upgrade(bench, last, 2)
    bench.run_for(1_000)
    assert bench.leader() == leader
    assert levels_of(bench) == {1}
    bench.down.clear()
    bench.run_for(200)
    assert levels_of(bench) == {2}


def test_a_member_that_is_added_again_announces_its_level_again() -> None:
    """It may have been downgraded while it was no member."""
    bench = bench_with(1, 1, 1)
    leader = bench.leader()
    raft, away = bench.servers[leader].raft, MemberInfo(bench.follower(), "")
    (last,) = set(bench.ids) - {leader, away.member_id}
    upgrade(bench, leader, 2)
    upgrade(bench, away.member_id, 2)
    bench.servers[leader].levels.is_up_to_date = False
    bench.run_for(200)
    raft.change_members([MemberChange(ChangeKind.REMOVE, away)], now_ms=bench.now_ms)
    bench.run_for(1_000)
    bench.down.add(away.member_id)
    raft.change_members([MemberChange(ChangeKind.ADD_LEARNER, away)], now_ms=bench.now_ms)
    upgrade(bench, last, 2)
    bench.run_for(1_000)
    assert raft.configuration.learners == (away.member_id,)
    assert levels_of(bench) == {1}


def test_a_learner_counts() -> None:
    """It applies the same log."""
    bench = bench_with(1, 1, 1, 1)
    leader = bench.leader()
    learner = next(member for member in bench.ids if member != leader)
    change = MemberChange(ChangeKind.DEMOTE, MemberInfo(learner, ""))
    bench.servers[leader].raft.change_members([change], now_ms=bench.now_ms)
    bench.run_for(200)
    for member in bench.ids:
        upgrade(bench, member, 1 if member == learner else 2)
    for server in bench.servers.values():
        server.levels.is_up_to_date = False
    bench.run_for(500)
    assert levels_of(bench) == {1}
    upgrade(bench, learner, 2)
    bench.run_for(200)
    assert levels_of(bench) == {2}


def test_a_member_that_leaves_is_told_before_the_level_rises() -> None:
    """Its older version could not read on in the log, and would not learn that it left."""
    bench = bench_with(1, 1, 1)
    leader = bench.leader()
    gone, other = (member for member in bench.ids if member != leader)
    for member in (leader, other):
        upgrade(bench, member, 2)
        bench.servers[member].levels.is_up_to_date = False
    bench.run_for(200)
    change = MemberChange(ChangeKind.REMOVE, MemberInfo(gone, ""))
    bench.servers[leader].raft.change_members([change], now_ms=bench.now_ms)
    bench.run_for(1_000)
    assert bench.servers[gone].raft.is_removed
    assert bench.servers[gone].raft.last_id.index == bench.servers[gone].raft.configuration.index
    assert bench.servers[leader].replica.level == bench.servers[other].replica.level == SECOND


@pytest.mark.parametrize("at_leader", [True, False])
def test_a_command_of_a_higher_level_is_refused_before_it_is_proposed(at_leader: bool) -> None:
    """Nothing enters the log, whoever was asked; once the level is in force, it runs."""
    bench = bench_with(2, 2, 1)
    node = bench.leader() if at_leader else bench.follower()
    last = bench.servers[node].raft.last_id
    early = bench.request(node, INCR)
    other = bench.request(node, encode_put(b"k", b"v"))
    bench.settle()
    refused = bench.only_answer(early)
    assert refused.code == Code.UNSUPPORTED
    assert b"level 2" in refused.body
    assert bench.only_answer(other).code == Code.OK
    assert bench.servers[node].raft.last_id.index == last.index + 1
    upgrade(bench, 3, 2)
    bench.run_for(200)
    late = bench.request(node, INCR)
    bench.settle()
    assert decode_incr_result(bench.only_answer(late).body).value == 1


@pytest.mark.parametrize("nodes", [1, 3])
def test_a_new_leader_reads_the_level_in_its_log_before_it_refuses(nodes: int) -> None:
    """After a restart of all nodes, none has applied the entry that raised the level."""
    bench = ServerBench(nodes, settings=Settings(level=2))
    bench.run_for(1_000)
    assert levels_of(bench) == {2}
    for member in bench.ids:
        bench.restart(member)
    assert levels_of(bench) == {1}
    request = bench.request(1, INCR)
    bench.run_for(1_000)
    assert bench.only_answer(request).code == Code.OK


@pytest.mark.parametrize("nodes", [1, 3])
def test_a_new_cluster_takes_the_newest_commands_from_the_start(nodes: int) -> None:
    """They wait until the leader has heard from all members and the level is in force."""
    bench = ServerBench(nodes, settings=Settings(level=2))
    request = bench.request(1, INCR)
    bench.run_for(1_000)
    assert bench.only_answer(request).code == Code.OK


def apply(replica: Replica, body: bytes, kind: EntryType = EntryType.COMMAND) -> Outcome:
    payload = EntryCodec().encode(Command(body, kind), term=1, log_time_ms=0)
    return replica.apply(replica.applied.index + 1, payload)


def test_an_older_leader_may_propose_what_it_does_not_know() -> None:
    """Every version gives the refusal of the level in force, and none has an effect."""
    replica, other = Replica(KV()), Replica(KV())
    refused = apply(replica, INCR)
    unknown = apply(other, pack([99, b"n", 1]))
    assert refused == unknown
    assert refused.result == b"a command that this version does not know"
    assert replica.digest() == other.digest()


def test_a_newer_level_stops_a_node_that_does_not_know_it() -> None:
    """Before anything is applied at it, with exit code 78 and the version that is needed."""
    replica = Replica(KV())
    before = replica.applied, replica.digest()
    with pytest.raises(LevelError, match=f"level {NEWEST.number + 1}") as caught:
        apply(replica, pack([NEWEST.number + 1, b"0.9.1"]), EntryType.LEVEL)
    assert caught.value.exit_code == EXIT_CONFIG
    assert "0.9.1" in caught.value.try_[0]
    assert (replica.applied, replica.digest()) == before


class Seeded(KV):
    """A machine that makes its results from all of `ctx`, as a seeded random generator would."""

    def apply(self, ctx: Ctx, command: bytes) -> bytes:
        """Return what 0.1.0 shows it."""
        del command
        index, term, log_time_ms = ctx
        return f"{ctx} {index} {term} {log_time_ms}".encode()


@pytest.mark.parametrize("level", [1, 2])
def test_what_a_machine_sees_of_the_log_does_not_depend_on_the_version(level: int) -> None:
    """Its results are replicated, and it applies old entries again after every restart."""
    replica = Replica(Seeded())
    apply(replica, encode_level(level), EntryType.LEVEL)
    assert apply(replica, b"").result == b"Ctx(index=2, term=1, log_time_ms=0) 2 1 0"


def test_the_level_never_falls() -> None:
    """Two leaders may each have put one into the log."""
    replica = Replica(KV())
    for number in (2, 1, 2):
        apply(replica, encode_level(number), EntryType.LEVEL)
        assert replica.level == SECOND


def test_a_snapshot_carries_the_level() -> None:
    """At level 1 it has the bytes that 0.1.0 writes; what is restored goes on at its level."""
    replica, copy = Replica(KV()), Replica(KV())
    apply(replica, encode_put(b"n", b"41"))
    assert next(replica.snapshot()) == (SESSIONS, pack([1, replica.history.at(1)]))
    apply(replica, encode_level(2), EntryType.LEVEL)
    copy.restore(replica.applied, replica.snapshot())
    assert copy.level == SECOND
    assert copy.digest() == replica.digest()
    assert decode_incr_result(apply(copy, INCR).result).value == 42


def test_a_snapshot_of_a_newer_level_is_refused() -> None:
    """Nothing of it is loaded."""
    copy = Replica(KV())
    parts = [(SESSIONS, pack([2, 0, pack([NEWEST.number + 1, b"0.9.1"])]))]
    with pytest.raises(LevelError, match=f"level {NEWEST.number + 1}"):
        copy.restore(Ctx(9, 1, 0), parts)
    assert copy.level == FIRST


def test_the_first_version_cannot_decode_an_entry_that_raises_the_level() -> None:
    """It knows no levels: it would skip the entry, and refuse commands that others apply."""
    command = Command(encode_level(2), EntryType.LEVEL)
    payload = EntryCodec().encode(command, term=1, log_time_ms=0)
    assert decode_entry(payload).body == command.body
    with pytest.raises(DecodeError):
        unpack(payload)  # how 0.1.0 decodes entries


@pytest.mark.parametrize("body", [b"", pack([2]), pack([-1, b"x"]), pack([2, 3])])
def test_what_is_no_level_is_refused(body: bytes) -> None:
    """Neither nothing, nor half of one."""
    with pytest.raises(DecodeError):
        decode_level(body)


def test_a_level_names_its_version() -> None:
    """Programs that are too old for it read there what they would need."""
    assert decode_level(encode_level(2)) == SECOND
