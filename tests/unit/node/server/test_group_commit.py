"""A leader with a slow disk answers one batch of writes before it syncs the next."""

from types import SimpleNamespace

import pytest

import zraft
from tests.support.server_bench import ServerBench
from tests.unit.node.server.test_steady import NO_BULK
from zraft.core.state import FAR_MS
from zraft.machine.kv.commands import encode_get, encode_put
from zraft.node.server.iteration import Iteration
from zraft.node.server.ports import RequestBatch
from zraft.node.server.writes.group_commit import FULL_GROUP, MAX_BYTES, ROUNDING_MS
from zraft.protocol.client import Code, Consistency, Request

SYNC_MS = 5


class Counter(zraft.Replicated):
    count: int = 0

    @zraft.command
    def add(self) -> None:
        self.count += 1


class Leader:
    """The loop of a leader with one live follower. `steps` has its syncs and replies."""

    def __init__(self, *, is_quick, objects):
        self.bench = bench = ServerBench(3, objects=objects)
        bench.run_for(4000)
        bench.down = {bench.follower()}
        self.server, self.is_quick, self.sync_ms = bench.servers[bench.leader()], is_quick, SYNC_MS
        self.inbox, self.frames, self.steps, self.requests = [], [], [], 0
        self.real_sync, self.server.storage.sync = self.server.storage.sync, self.sync
        peers = SimpleNamespace(
            receive=lambda _limit: drain(self.inbox),
            inbox_empty=True,
            downs=list,
            on_timer=NO_BULK.on_timer,
        )
        clients = SimpleNamespace(
            receive=lambda: drain(self.frames), receive_forwarded=list, flush_replies=self.flush
        )
        ports = {"peers": peers, "bulk": NO_BULK, "clients": clients}
        self.turn = Iteration(self.server, **ports, now_ms=lambda: bench.now_ms, heartbeat_ms=50)
        self.run()

    def sync(self):
        self.real_sync()
        self.steps.append("sync")
        self.bench.work_for(self.sync_ms)
        self.bench.now_ms += self.sync_ms

    def flush(self):
        self.steps += [number for number in self.bench.answers if number not in self.steps]

    def run(self):
        """Run a turn, and those that are due at once."""
        turn, bench = self.turn, self.bench
        for _ in range(10):
            if bench.now_ms < turn.quick_until_ms:
                inputs = {"has_messages": bool(self.inbox), "has_requests": bool(self.frames)}
                turn.run_quickly(bench.now_ms, **inputs)
            elif not turn.run() and self.is_quick:
                turn.allow_quick_iterations(bench.now_ms, until_ms=FAR_MS)
            if turn.next_deadline_ms() > bench.now_ms:
                return
        pytest.fail("the loop spins")

    def receive(self, body, consistency=Consistency.WRITE):
        self.requests += 1
        request = Request(self.requests, 0, 0, 0, 5000, consistency, 0, body)
        self.frames.append(RequestBatch(b"client", [request]))

    def write(self, value=b"v"):
        self.receive(encode_put(b"k", value))
        self.run()

    def hear_follower(self):
        bench = self.bench
        follower = bench.servers[bench.follower()]
        for message in drain(bench.network):
            if message.dst == follower.raft.state.me:
                follower.on_message(message, now_ms=bench.now_ms)
        follower.flush(now_ms=bench.now_ms)
        self.inbox += [one for one in drain(bench.network) if one.dst not in bench.down]
        self.run()


def drain(items):
    taken, items[:] = items[:], []
    return taken


@pytest.fixture(params=["quick", "full", "with a class"])
def leader(request):
    objects = [Counter] if request.param == "with a class" else []
    return Leader(is_quick=request.param != "full", objects=objects)


def test_overlapping_writes_wait_for_the_reply_and_share_a_sync_in_their_order(leader):
    for _ in range(3):
        leader.write()
    assert leader.steps == ["sync"]
    leader.hear_follower()
    leader.hear_follower()
    assert leader.steps == ["sync", 1, "sync", 2, 3]
    first, *others = (leader.bench.only_answer(number).index for number in (1, 2, 3))
    assert others == [first + 1, first + 2]


def test_one_write_at_a_time_never_waits(leader):
    began_ms = leader.bench.now_ms
    for _ in range(3):
        leader.write()
        leader.hear_follower()
    assert leader.steps == ["sync", 1, "sync", 2, "sync", 3]
    assert leader.bench.now_ms == began_ms + 3 * SYNC_MS


@pytest.mark.parametrize(("sync_ms", "wait_ms"), [(SYNC_MS, SYNC_MS + ROUNDING_MS), (40, 25)])
def test_a_late_commit_is_awaited_for_a_sync_or_half_a_heartbeat(leader, sync_ms, wait_ms):
    leader.sync_ms = sync_ms
    leader.write()
    leader.write()
    began_ms = woke_ms = leader.bench.now_ms
    while leader.steps == ["sync"]:
        woke_ms = leader.bench.now_ms = leader.turn.next_deadline_ms()
        leader.run()
    assert (leader.steps, woke_ms - began_ms) == (["sync", "sync"], wait_ms)


@pytest.mark.parametrize(
    ("sync_ms", "size", "writes"), [(0, 1, 1), (SYNC_MS, MAX_BYTES, 1), (SYNC_MS, 1, FULL_GROUP)]
)
def test_a_fast_disk_a_large_batch_and_a_full_group_await_no_commit(leader, sync_ms, size, writes):
    leader.sync_ms = sync_ms
    leader.write(bytes(size))
    for _ in range(writes):
        leader.write()
    assert leader.steps == ["sync", "sync"]


def test_replies_that_are_due_leave_before_the_sync_even_of_a_full_group(leader):
    leader.write()
    for _ in range(FULL_GROUP):
        leader.receive(encode_put(b"k", b"v"))
    leader.receive(encode_get(b"k"), Consistency.STALE)
    leader.hear_follower()
    assert leader.steps == ["sync", 1, FULL_GROUP + 2, "sync"]


def test_a_read_that_is_confirmed_as_a_write_arrives_is_answered_first(leader):
    leader.write()
    leader.hear_follower()
    leader.receive(encode_get(b"k"), Consistency.LINEARIZABLE)
    leader.run()
    leader.receive(encode_put(b"k", b"v"))
    leader.hear_follower()
    assert leader.steps == ["sync", 1, 2, "sync"]


def test_a_read_alone_does_not_wait(leader):
    leader.write()
    leader.receive(encode_get(b"k"), Consistency.STALE)
    leader.run()
    assert leader.steps == ["sync", 2]


def test_a_hurried_stop_answers_the_writes_that_wait(leader):
    leader.write()
    leader.write()
    leader.turn.stop()
    leader.turn.stop()
    leader.turn.run()
    assert leader.turn.has_stopped
    assert leader.bench.only_answer(2).code == Code.NOT_LEADER


def test_a_leader_that_steps_down_keeps_them_for_the_next_one(leader):
    leader.write()
    leader.write()
    leader.server.step_down(now_ms=leader.bench.now_ms)
    leader.run()
    leader.bench.run_for(1000)
    assert leader.bench.only_answer(2).code == Code.OK
