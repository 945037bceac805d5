"""What an installed snapshot does to those who wait, and to what was being applied."""

import errno
from collections.abc import Callable, Iterator
from itertools import repeat
from pathlib import Path

import pytest

from tests.support.server_bench import ServerBench
from zraft.core.model import MemberId, Settings
from zraft.errors import StorageError
from zraft.machine.kv.commands import encode_get, encode_put
from zraft.machine.kv.store import KV
from zraft.node.server.ports import Limits, SnapshotLimits
from zraft.node.server.snapshots.pacing import EVERY_MS, QUIET_MS, REST
from zraft.node.server.snapshots.snapshotter import RETAKE_MS
from zraft.protocol.client import Code, Consistency
from zraft.storage.files import io_error
from zraft.storage.snapshots.reader import SnapshotReader, verify_snapshot

NO_MERCY = Settings(trailing_entries=0, trailing_bytes=0, held_bytes=0)
SMALL = Limits(snapshots=SnapshotLimits(min_log_bytes=2_000, chunk_bytes=100))


@pytest.mark.slow
def test_a_write_whose_place_a_snapshot_took_is_answered_as_unknown() -> None:
    """Nobody can say what stood there, and nobody waits until a deadline (pitfall 33)."""
    bench = ServerBench(3, SMALL, settings=NO_MERCY)
    bench.run_for(1_000)
    old = bench.leader()
    bench.cut = {old}
    waiting = bench.request(old, encode_put(b"lost", b"1"), deadline_ms=60_000)
    bench.settle()
    last_index = bench.servers[old].raft.last_id.index
    bench.run_for(1_500)
    leader = bench.leader()
    for number in range(200):
        bench.request(leader, encode_put(b"k%d" % number, b"v"))
    bench.run_for(2_000)
    assert bench.servers[leader].raft.first_index > last_index + 1, "what it misses is cut away"
    assert bench.answers[waiting] == []
    bench.cut = set()
    bench.run_for(3_000)
    snapshot = bench.servers[old].raft.snapshot
    assert snapshot is not None
    assert snapshot.index > last_index
    assert bench.only_answer(waiting).code == Code.UNKNOWN
    assert len({server.replica.digest() for server in bench.servers.values()}) == 1


def test_a_log_that_grew_while_a_snapshot_was_written_is_cut_without_one_more_write() -> None:
    """A burst ends while its first snapshot is being written: the rest does not stay for good."""
    bench = ServerBench(3, SMALL, settings=NO_MERCY)
    bench.run_for(1_000)
    leader = bench.leader()
    for number in range(500):
        bench.request(leader, encode_put(b"k%d" % (number % 10), b"v" * 20))
    bench.run_for(2_000)
    for server in bench.servers.values():
        snapshot = server.raft.snapshot
        assert snapshot is not None
        applied = server.replica.applied.index
        assert applied - snapshot.index < 2_000 // 20, (applied, snapshot)
        assert server.raft.first_index == snapshot.index + 1, "what it covers is cut away"


@pytest.mark.slow
@pytest.mark.parametrize(("slow_us", "pause_ms"), [(100, EVERY_MS), (5_000, REST * 10)])
def test_a_slice_that_took_long_is_followed_by_a_long_pause(slow_us: int, pause_ms: int) -> None:
    """Whoever wants the processor or the disk meanwhile gets most of it. A slice looks twice."""
    bench = ServerBench(1, Limits(snapshots=SnapshotLimits(slice_ms=1)))
    bench.run_for(1_000)
    node = bench.leader()
    for number in range(3_000):
        bench.request(node, encode_put(b"k%d" % number, b"v" * 100))
        if number % 100 == 0:
            bench.settle()
    bench.run_for(100)
    server = bench.servers[node]
    bench.slow_us = slow_us
    server.snapshots.begin()
    server.flush(now_ms=bench.now_ms)
    assert server.snapshots.is_taking
    assert server.snapshots.longest_slice_us >= slow_us
    assert server.snapshots.next_deadline_ms() >= bench.now_ms + pause_ms
    bench.run_for(60_000)
    assert not server.snapshots.is_taking


@pytest.mark.slow
def test_a_machine_that_gives_no_snapshot_ends_the_snapshot_and_not_the_node(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """At once or after a chunk: all serve on, and a later try succeeds, when there is one."""
    bench = ServerBench(3, SMALL, settings=NO_MERCY)
    bench.run_for(1_000)
    leader = bench.leader()

    def half(_store: KV) -> Iterator[bytes]:
        yield b"half of it"
        raise LookupError("the other half")

    def nothing(_store: KV) -> Iterator[bytes]:
        raise LookupError("nothing")

    def put_many() -> None:
        for number in range(150):
            bench.request(leader, encode_put(b"k%d" % (number % 10), b"v" * 20))
        bench.run_for(2_000)

    for broken, why in ((nothing, "LookupError: nothing"), (half, "LookupError: the other half")):
        with monkeypatch.context() as patch:
            patch.setattr(KV, "snapshot", broken)
            put_many()
        for server in bench.servers.values():
            assert server.snapshots.failure == f"the state machine's snapshot() failed: {why}"
            assert server.raft.snapshot is None
            assert not server.snapshots.is_taking
    put_many()
    for server in bench.servers.values():
        assert server.raft.snapshot is not None
        assert server.snapshots.failure == ""
    assert {answer.code for (answer,) in bench.answers.values()} == {Code.OK}


@pytest.mark.parametrize("consistency", [Consistency.WRITE, Consistency.LINEARIZABLE])
@pytest.mark.parametrize("asked", [ServerBench.leader, ServerBench.follower])
@pytest.mark.parametrize("lease", [False, True])
def test_a_snapshot_rests_only_while_clients_use_the_cluster(
    monkeypatch, consistency, asked, lease
):
    monkeypatch.setattr(KV, "snapshot", lambda _: repeat(b""))
    bench = ServerBench(
        2, Limits(snapshots=SnapshotLimits(slice_ms=0)), settings=Settings(lease=lease)
    )
    bench.run_for(1_000)
    nodes = [server.snapshots for server in bench.servers.values()]
    body = encode_put(b"k", b"v") if consistency == Consistency.WRITE else encode_get(b"k")

    def slices_within(duration_ms: int) -> list[int]:
        before = [node.counters()["snapshot.slices"] for node in nodes]
        bench.run_for(duration_ms)
        return [n.counters()["snapshot.slices"] - b for n, b in zip(nodes, before, strict=True)]

    for node in nodes:
        node.begin()
    bench.run_for(2 * QUIET_MS)
    assert min(slices_within(50)) >= 50
    if lease:  # a follower may recognize a read only by the heartbeat that follows it
        bench.request(asked(bench), body, consistency=consistency)
        bench.run_for(50)
    for _ in range(4):
        bench.request(asked(bench), body, consistency=consistency)
        bench.settle()
        assert max(slices_within(50)) <= 50 // EVERY_MS


def test_what_a_failed_snapshot_held_is_freed_in_steps(monkeypatch) -> None:
    freed_ms = []

    class Piece:
        def __del__(self) -> None:
            freed_ms.append(bench.now_ms)

    monkeypatch.setattr(KV, "snapshot", lambda _: ["not bytes"])
    monkeypatch.setattr(KV, "frozen_pieces", lambda _: [Piece(), Piece(), Piece()])
    bench = ServerBench(1)
    bench.run_for(1_000)
    bench.slow_us = 1_000
    bench.servers[1].snapshots.begin()
    bench.run_for(1_000)
    assert len({*freed_ms}) == 3


Restoring = tuple[ServerBench, MemberId, MemberId]


@pytest.fixture
def restoring(monkeypatch: pytest.MonkeyPatch) -> Restoring:
    """A cluster, its leader, and a follower that restores 1,000 keys, one in each turn."""
    monkeypatch.setattr("zraft.machine.kv.snapshot.KEYS_PER_STEP", 1)
    limits = Limits(snapshots=SnapshotLimits(min_log_bytes=1 << 30))
    bench = ServerBench(3, limits, settings=NO_MERCY)
    bench.run_for(1_000)
    leader, late = bench.leader(), bench.follower()
    bench.request(leader, encode_put(b"k0", b"old"))
    bench.settle()
    bench.slow = {late}
    leave_behind(bench, leader, late, keys=1_000)
    assert bench.servers[late].snapshots.restorer.is_active
    return bench, leader, late


def leave_behind(bench: ServerBench, leader: MemberId, late: MemberId, *, keys: int) -> None:
    """Write keys that a follower misses, and let it receive them in a snapshot."""
    bench.down, bench.slow_us = {late}, 0
    for number in range(keys):
        bench.request(leader, encode_put(b"k%d" % number, b"new"))
    bench.settle()
    index = bench.servers[leader].snapshots.begin()
    bench.run_for(500)
    bench.down, bench.slow_us = set(), 10_000
    while bench.servers[late].raft.first_index <= index:
        bench.run_for(1)


@pytest.mark.slow
def test_a_follower_serves_while_it_restores(restoring: Restoring) -> None:
    """It counts for the majority. Only stale reads see its old state; the others wait."""
    bench, leader, late = restoring
    bench.down = {*bench.ids} - {leader, late}
    write = bench.request(leader, encode_put(b"k0", b"newest"))
    bench.settle()
    assert bench.only_answer(write).code == Code.OK
    stale = bench.request(late, encode_get(b"k0"), consistency=Consistency.STALE)
    fresh = bench.request(late, encode_get(b"k0"), consistency=Consistency.LINEARIZABLE)
    bench.settle()
    assert b"old" in bench.only_answer(stale).body
    assert bench.answers[fresh] == []
    bench.slow = set()
    bench.settle()
    assert b"newest" in bench.only_answer(fresh).body


@pytest.mark.slow
def test_a_newer_snapshot_replaces_the_one_that_is_being_restored(restoring: Restoring) -> None:
    """The first one never shows."""
    bench, leader, late = restoring
    applied_index = bench.servers[late].applied_index
    leave_behind(bench, leader, late, keys=10)
    assert bench.servers[late].applied_index == applied_index
    bench.slow = set()
    bench.settle()
    assert bench.servers[late].replica.digest() == bench.servers[leader].replica.digest()


@pytest.mark.slow
def test_the_file_that_is_being_restored_is_freed_only_afterwards(restoring: Restoring) -> None:
    """A newer file replaces it on disk, even one that the core then finds it does not need."""
    bench, _, late = restoring
    server = bench.servers[late]
    store, meta = server.snapshots._store, server.raft.snapshot
    writer = store.begin(meta._replace(index=meta.index + 1))
    writer.seal()
    writer.finish()
    bench.run_for(50)
    assert server.snapshots.restorer.is_active
    assert store.has_replaced
    bench.slow = set()
    bench.run_for(50)
    assert not store.has_replaced


@pytest.mark.slow
def test_a_node_that_is_elected_while_it_restores_answers_afterwards(restoring: Restoring) -> None:
    """Its log is complete, so it may lead; its state is not, so clients wait."""
    bench, leader, late = restoring
    assert bench.servers[leader].transfer(late, now_ms=bench.now_ms) is None
    bench.run_for(10)
    assert bench.leader() == late
    write = bench.request(late, encode_put(b"k0", b"newest"))
    bench.run_for(10)
    assert bench.answers[write] == []
    bench.slow = set()
    bench.settle()
    assert bench.only_answer(write).code == Code.OK
    assert len({server.replica.digest() for server in bench.servers.values()}) == 1


def test_no_second_snapshot_is_taken_of_the_same_state() -> None:
    """It would write a file again that may be in use, and delay the next snapshot."""
    bench = ServerBench(1)
    bench.run_for(1_000)
    server = bench.servers[1]
    index = server.snapshots.begin()
    bench.run_for(1_000)
    assert server.raft.snapshot.index == server.snapshots.begin() == index
    bench.request(1, encode_put(b"k", b"v"))
    server.flush(now_ms=bench.now_ms)
    assert server.snapshots.taken == 1
    assert server.snapshots.begin() == index + 1


def write_behind_a_running_snapshot() -> tuple[ServerBench, int]:
    """Return a single node that has applied one entry more than its unfinished snapshot covers."""
    bench = ServerBench(1)
    bench.run_for(1_000)
    server = bench.servers[1]
    index = server.snapshots.begin()
    bench.request(1, encode_put(b"k", b"v"))
    server.flush(now_ms=bench.now_ms)
    assert (server.snapshots.taken, server.replica.applied.index) == (0, index + 1)
    return bench, index + 1


def test_a_requested_snapshot_follows_an_older_one_that_is_being_written() -> None:
    """Operators rely on it before they stop a node whose log is deleted. Requests share it."""
    bench, applied = write_behind_a_running_snapshot()
    server = bench.servers[1]
    assert [server.snapshots.request() for _ in range(3)] == [applied] * 3
    for _ in range(1_000):
        if not server.snapshots.is_taking:
            break
        bench.run_for(1)
    assert (server.raft.snapshot.index, server.snapshots.taken) == (applied, 2)
    bench.request(1, encode_put(b"k", b"later"))
    bench.run_for(1_000)
    assert (server.snapshots.is_taking, server.snapshots.taken) == (False, 2)


def test_a_requested_snapshot_is_taken_although_the_older_one_fails() -> None:
    bench, applied = write_behind_a_running_snapshot()
    server, disk = bench.servers[1], bench.disks[1]
    assert server.snapshots.request() == applied
    (unfinished,) = disk.listdir(Path("/n1/snap"))
    disk.unlink(Path("/n1/snap") / unfinished)
    bench.run_for(1_000)
    assert (server.raft.snapshot.index, server.snapshots.taken) == (applied, 1)
    assert server.snapshots.failure == ""


def test_a_deleted_snapshot_is_taken_again_although_nothing_was_written_since() -> None:
    """The node's memory may hold the last copy of its state."""
    bench = ServerBench(1, settings=NO_MERCY)
    bench.run_for(1_000)
    node = bench.leader()
    snapshots, disk = bench.servers[node].snapshots, bench.disks[node]
    directory = Path(f"/n{node}/snap")

    def take() -> list[str]:
        snapshots.begin()
        bench.run_for(200)
        return disk.listdir(directory)

    (name,) = take()
    assert (take(), snapshots.taken) == ([name], 1)
    disk.unlink(directory / name)
    assert (take(), snapshots.taken) == ([name], 2)


def test_a_snapshot_is_taken_although_its_directory_was_deleted() -> None:
    bench = ServerBench(1)
    bench.run_for(1_000)
    bench.disks[1].rmdir(Path("/n1/snap"))
    bench.servers[1].snapshots.begin()
    bench.run_for(200)
    assert bench.servers[1].snapshots.failure == ""
    assert len(bench.disks[1].listdir(Path("/n1/snap"))) == 1


def test_no_snapshot_is_taken_before_the_first_entry_is_applied() -> None:
    """A file for index 0 would read as damaged."""
    bench = ServerBench(3)
    bench.cut = {*bench.ids}
    assert bench.servers[1].snapshots.begin() == 0
    bench.run_for(200)
    assert bench.disks[1].listdir(Path("/n1/snap")) == []


def lose_the_snapshot_that_a_follower_needs(
    damage: Callable[[bytes], bytes] | None = None,
) -> tuple[ServerBench, MemberId, MemberId]:
    limits = Limits(snapshots=SnapshotLimits(chunk_bytes=1024))
    bench = ServerBench(3, settings=NO_MERCY, limits=limits)
    bench.run_for(1_000)
    leader, late = bench.leader(), bench.follower()
    bench.down = {late}
    bench.request(leader, encode_put(b"k", bytes(5_000)))
    bench.run_for(100)
    bench.servers[leader].snapshots.begin()
    bench.run_for(200)
    disk, directory = bench.disks[leader], Path(f"/n{leader}/snap")
    (name,) = disk.listdir(directory)
    if damage is None:
        disk.unlink(directory / name)
    else:
        disk.put(directory / name, damage(disk.read(directory / name)))
    bench.down = set()
    return bench, leader, late


def test_a_leader_takes_a_deleted_snapshot_again_when_a_follower_needs_it() -> None:
    """If it stopped instead, it could not start again."""
    bench, leader, late = lose_the_snapshot_that_a_follower_needs()
    bench.run_for(1_000)
    assert bench.leader() == leader
    assert bench.servers[late].replica.digest() == bench.servers[leader].replica.digest()


def flipping(at: int) -> Callable[[bytes], bytes]:
    return lambda data: data[:at] + bytes([data[at] ^ 1]) + data[at:][1:]


@pytest.mark.parametrize(
    "damage",
    [flipping(0), flipping(3_000), flipping(-1), lambda data: data[:2_048], lambda data: data * 2],
    ids=["first bit", "state", "last bit", "cut", "too long"],
)
def test_a_leader_replaces_a_damaged_snapshot_when_a_follower_needs_it(
    damage: Callable[[bytes], bytes],
) -> None:
    bench, leader, late = lose_the_snapshot_that_a_follower_needs(damage)
    bench.run_for(1_500)
    assert (bench.leader(), bench.servers[leader].snapshots.taken) == (leader, 2)
    assert bench.servers[late].replica.digest() == bench.servers[leader].replica.digest()
    disk, directory = bench.disks[leader], Path(f"/n{leader}/snap")
    (name,) = disk.listdir(directory)
    assert verify_snapshot(directory / name, files=disk).index > 0


def make_unreadable(monkeypatch, step, *, times):
    usual, errors = getattr(SnapshotReader, step), [OSError(errno.EIO, "I/O error")] * times

    def attempt(*arguments):
        if errors:
            raise io_error("read", Path("snap"), errors.pop())
        return usual(*arguments)

    monkeypatch.setattr(SnapshotReader, step, attempt)
    return errors


@pytest.mark.parametrize("step", ["__init__", "read_at"])
def test_a_leader_replaces_an_unreadable_snapshot(monkeypatch, step):
    bench, leader, late = lose_the_snapshot_that_a_follower_needs(lambda data: data)
    snapshots = bench.servers[leader].snapshots
    make_unreadable(monkeypatch, step, times=1)
    bench.run_for(1_500)
    assert (bench.leader(), snapshots.taken) == (leader, 2)
    assert bench.servers[late].replica.digest() == bench.servers[leader].replica.digest()


@pytest.mark.parametrize("step", ["__init__", "read_at"])
def test_a_leader_stops_if_the_new_snapshot_is_unreadable_too(monkeypatch, step):
    bench, _, _ = lose_the_snapshot_that_a_follower_needs(lambda data: data)
    errors_left = make_unreadable(monkeypatch, step, times=2)
    with pytest.raises(StorageError, match="cannot read"):
        bench.run_for(1_500)
    assert not errors_left


def test_a_leader_that_cannot_take_it_again_pauses_between_attempts(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    bench, leader, late = lose_the_snapshot_that_a_follower_needs()
    attempts = []

    def fail(_store: KV) -> Iterator[bytes]:
        attempts.append(bench.now_ms)
        raise LookupError

    with monkeypatch.context() as patch:
        patch.setattr(KV, "snapshot", fail)
        bench.run_for(RETAKE_MS)
    assert len(attempts) == 1
    bench.run_for(1_000)
    assert bench.servers[late].replica.digest() == bench.servers[leader].replica.digest()
