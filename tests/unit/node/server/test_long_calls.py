"""Inner turns during a long command of a database, and the renewals that they answer early."""

import sys

import pytest

from tests.support.databases import Sql
from tests.support.server_bench import ServerBench
from tests.support.users import tenant, under
from zraft.core.model import Command, Settings
from zraft.errors import StorageError
from zraft.machine.inner_iterations import inner_iterations
from zraft.machine.kv import commands as kv
from zraft.machine.kv.commands import CALL_HEAD
from zraft.machine.kv.results import decode_early_ttls, decode_renew_result
from zraft.machine.levels import NEWEST
from zraft.machine.objects.addressed import encode_addressed
from zraft.machine.objects.calls import decode_result, encode_call
from zraft.machine.objects.classes import newest_methods
from zraft.machine.rights import messages
from zraft.node.server.ports import Limits, SnapshotLimits
from zraft.node.server.user_code.entry_names import describe_entry
from zraft.node.server.user_code.ports import InnerIterationPort
from zraft.protocol.client import Code, Consistency, Flag, as_user
from zraft.protocol.entries import EntryCodec, decode_entry, pack

pytestmark = pytest.mark.slow

LEASE, TTL_MS = 7000, 1000
RENEW = kv.encode_renew([LEASE])
APP = as_user(2)
COUNT = "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 9000) SELECT max(i) FROM n"
INSERT = "INSERT INTO t (name) VALUES ('long')"


def call(method, *arguments):
    return encode_addressed("Sql", encode_call(Sql, newest_methods(Sql)[method], *arguments))


class Bench(ServerBench):
    """Three nodes with a database and a lease."""

    def __init__(self, limits=None):
        self.scene = lambda: None  # what happens in an inner turn
        super().__init__(3, limits, settings=Settings(level=NEWEST.number), objects=[Sql])
        self.inside = {}  # followers that act as if in a long entry, and since when
        self.run_for(700)
        self.me = self.leader()
        self.server = self.servers[self.me]
        self.write(kv.encode_grant(TTL_MS, LEASE))

    def ports(self, me):
        port = InnerIterationPort(lambda: self.scene(), self._clock_ns)  # noqa: PLW0108
        return super().ports(me)._replace(inner_iterations=port)

    def write(self, body, flags=Flag.NONE):
        """Send a write to the leader, and give it time to be answered, also as part of a batch."""
        request = self.request(self.me, body, flags=flags)
        self.pass_time(120)
        return request

    def pass_time(self, duration_ms):
        for _ in range(duration_ms // 20):
            self.now_ms += 20
            self.work_for(20)
            if self.server.replica.is_mid_call:
                self.server.user_code.begin_inner_iteration(self.server, self.now_ms)
            for member, began_ms in self.inside.items():
                self.servers[member].timeouts.on_long_entry(self.now_ms - began_ms, self.now_ms)
            for server in self.servers.values():
                server.on_timer(now_ms=self.now_ms, inbox_empty=True)
            self.settle()

    def during_long_command(self, scene, *, skipped_offers=2, catch=False):
        """Play a scene while the leader is inside SQLite; return the command's request."""
        offers = []

        def clock_ns():
            if inner_iterations.host is not None:
                offers.append(None)
                self.server.user_code.inner_iterations.calls.due_ns = (
                    0 if len(offers) == skipped_offers + 1 else 1 << 62
                )
            return self._clock_ns()

        self.server.user_code.inner_iterations.calls.clock_ns = clock_ns
        self.scene = scene
        request = self.write(call("run_all", [INSERT, COUNT, COUNT], catch))
        assert len(offers) > skipped_offers, "the scene was played"
        return request

    def close(self):
        for server in self.servers.values():
            server.replica.close()


@pytest.fixture
def bench():
    made = Bench()
    yield made
    made.close()


def renew_after(bench, before, flags=Flag.NONE):
    """Renew in the middle of a command; return whether the answer was early, and the answer."""
    found = []

    def scene():
        before()
        request = bench.write(RENEW, flags)
        bench.pass_time(100)
        found.extend([request, bool(bench.answers[request])])

    bench.during_long_command(scene)
    request, is_early = found
    reply = bench.only_answer(request)
    is_renewed = reply.code == Code.OK and not decode_renew_result(reply.body).over
    return is_early, is_renewed


def test_a_lease_outlives_its_ttl_while_other_writes_and_reads_wait(bench):
    waiting = []

    def scene():
        waiting.append(bench.write(kv.encode_put(b"key", b"")))
        for consistency in Consistency.STALE, Consistency.LINEARIZABLE:
            waiting.append(bench.request(bench.me, call("count"), consistency=consistency))
        for _ in range(4):
            request = bench.request(bench.follower(), RENEW)
            bench.pass_time(600)
            assert decode_early_ttls(bench.only_answer(request).body) == [TTL_MS]
        assert not any(bench.answers[request] for request in waiting)
        entry = bench.server.user_code.inner_iterations.running_entry()
        assert (entry.index, entry.what) == (
            bench.server.applied_index + 1,
            "the command Sql.run_all",
        )
        assert entry.elapsed_ms >= 2400

    term = bench.server.raft.term
    waiting.append(bench.during_long_command(scene))
    assert [bench.only_answer(request).code for request in waiting] == [Code.OK] * 4
    assert decode_result(Sql, newest_methods(Sql)["count"], bench.answers[waiting[1]][0].body) == 1
    assert bench.server.replica.machine.lease(LEASE) is not None
    assert (bench.server.raft.term, bench.server.user_code.inner_iterations.running_entry()) == (
        term,
        None,
    )
    assert len({server.replica.digest() for server in bench.servers.values()}) == 1


@pytest.mark.ci_cases(3)
@pytest.mark.parametrize(
    ("bodies", "expected"),
    [
        ([kv.encode_put(b"key", b""), kv.encode_revoke(LEASE + 1), b"garbage"], (True, True)),
        ([kv.encode_revoke(LEASE)], (False, False)),
        ([b"\xdc\x00\x02" + kv.encode_revoke(LEASE)[1:]], (False, False)),  # as a longer array
        ([kv.encode_revoke(LEASE), kv.encode_grant(200, LEASE)], (False, True)),
    ],
)
def test_a_renewal_waits_for_an_entry_that_may_end_its_lease(bench, bodies, expected):
    assert renew_after(bench, lambda: [*map(bench.write, bodies)]) == expected


def test_a_lease_that_has_run_out_is_not_renewed_early(bench):
    assert renew_after(bench, lambda: bench.pass_time(TTL_MS)) == (False, False)


def test_the_lease_of_a_key_is_not_renewed_early(bench):
    lease = bench.only_answer(bench.write(kv.encode_set(kv.Set(b"key", b"", ttl_ms=TTL_MS)))).index
    requests = []

    def scene():
        bench.write(kv.encode_delete(b"key"))
        requests.append(bench.write(kv.encode_renew([lease])))

    bench.during_long_command(scene)
    assert decode_renew_result(bench.only_answer(requests[0]).body).over == [lease]


@pytest.mark.parametrize(
    ("body", "flags", "expected"),
    [
        (kv.encode_put(b"b", b""), Flag.NONE, (True, True)),
        (pack(messages.DeleteRole("app")), Flag.USERS, (False, False)),
        (kv.encode_set(kv.Set(b"b", b"", LEASE)), Flag.NONE, (False, False)),
        (
            kv.encode_txn(kv.Txn([], [kv.Txn([], [kv.Set(b"b", b"", LEASE)])])),
            Flag.NONE,
            (False, False),
        ),
    ],
)
def test_a_users_renewal_waits_for_an_entry_that_may_take_its_right(bench, body, flags, expected):
    for change in tenant("app", under(b"a")):
        bench.request(bench.me, pack(change), flags=Flag.USERS)
    bench.write(kv.encode_set(kv.Set(b"a", b"", LEASE)))

    def before():
        for _ in range(2):  # in a new term, each renewal has an entry that names its user
            bench.servers[bench.leader()].transfer(
                bench.follower() if bench.leader() == bench.me else bench.me, now_ms=bench.now_ms
            )
            bench.pass_time(40)
        assert bench.leader() == bench.me
        bench.write(body, flags)

    assert renew_after(bench, before, APP) == expected


@pytest.mark.parametrize("skipped_offers", [1, 2])  # before a statement, and in the middle of one
def test_a_failure_in_an_inner_turn_is_raised_even_if_the_command_catches_everything(
    bench, skipped_offers
):
    failure = StorageError("the log cannot be synced")

    def scene():
        raise failure

    answered = len(bench.answers)
    with pytest.raises(StorageError) as raised:
        bench.during_long_command(scene, skipped_offers=skipped_offers, catch=True)
    assert raised.value is failure
    assert len(bench.answers) == answered
    assert bench.server.replica.is_mid_entry
    assert not bench.server.replica.durables.has_open_groups


def test_the_commands_before_a_long_one_are_answered_although_they_share_its_run(bench):
    def scene():
        bench.pass_time(40)
        entry = bench.server.user_code.inner_iterations.running_entry()
        assert [bench.only_answer(request).index for request in short] == [
            entry.index - 2,
            entry.index - 1,
        ]

    short = [bench.request(bench.me, call("add", name)) for name in "ab"]
    long = bench.during_long_command(scene, skipped_offers=4)
    add = newest_methods(Sql)["add"]
    assert [decode_result(Sql, add, bench.only_answer(request).body) for request in short] == [1, 2]
    assert bench.only_answer(long).code == Code.OK


def test_stale_reads_that_wait_do_not_use_up_the_room_for_renewals():
    bench = Bench(Limits(max_waiting_requests=10))
    reads = []

    def read_much():
        for _ in range(30):
            reads.append(bench.request(bench.me, call("count"), consistency=Consistency.STALE))

    try:
        assert renew_after(bench, read_much) == (True, True)
    finally:
        bench.close()
    assert {bench.only_answer(request).code for request in reads} == {Code.OK, Code.BUSY}


SMALL_BACKLOG = Limits(max_uncommitted_bytes=2000, snapshots=SnapshotLimits(min_log_bytes=4096))


def enter_long_entry(bench, members):
    """Let followers act as in inner turns. Real ones would have to nest on this one stack."""
    for member in members:
        bench.servers[member].replica.is_mid_call = True
        bench.inside[member] = bench.now_ms


def flood_and_renew(bench, size_bytes):
    """Offer far more writes than any backlog may hold; return their requests."""
    put, writes = kv.encode_put(b"k", bytes(size_bytes)), []
    for _ in range(8):
        writes += [bench.request(bench.me, put) for _ in range(1000 // len(put))]
        renewal = bench.write(RENEW)
        bench.pass_time(240)
        assert not decode_renew_result(bench.only_answer(renewal).body).over
    return writes


def leave_long_entry(bench):
    for member in bench.inside:
        bench.servers[member].replica.is_mid_call = False
    bench.inside.clear()


@pytest.fixture
def tight():
    made = Bench(SMALL_BACKLOG)
    made.write(kv.encode_revoke(LEASE))
    made.write(kv.encode_grant(10 * TTL_MS, LEASE))
    yield made
    made.close()


def test_writes_cannot_hold_up_renewals_while_all_members_are_in_a_long_entry(tight):
    def scene():
        enter_long_entry(tight, set(tight.ids) - {tight.me})
        flood_and_renew(tight, size_bytes=10)  # in the log, an entry is larger than its body
        leave_long_entry(tight)

    tight.during_long_command(scene)


@pytest.mark.parametrize(("is_other_down", "size_bytes"), [(False, 200), (True, 200), (False, 0)])
def test_writes_cannot_hold_up_renewals_while_only_the_leader_is_past_a_long_entry(
    tight, is_other_down, size_bytes
):
    first, second = set(tight.ids) - {tight.me}
    if is_other_down:
        tight.down.add(second)
    enter_long_entry(tight, {first, second} - tight.down)
    tight.pass_time(1300)
    writes = flood_and_renew(tight, size_bytes)
    assert {tight.only_answer(write).code for write in writes} == {Code.OK, Code.BUSY}
    leave_long_entry(tight)
    tight.pass_time(3000)
    assert tight.only_answer(tight.write(kv.encode_put(b"key", b""))).code == Code.OK


def test_a_long_entry_on_a_follower_that_no_quorum_needs_refuses_no_write(tight):
    enter_long_entry(tight, [tight.follower()])
    tight.pass_time(1300)
    writes = flood_and_renew(tight, size_bytes=200)
    assert {tight.only_answer(write).code for write in writes} == {Code.OK}


@pytest.mark.parametrize("consistency", [Consistency.STALE, Consistency.LINEARIZABLE])
def test_reads_that_have_timed_out_are_not_kept_until_the_entry_ends(bench, consistency):
    def scene():
        request = bench.request(bench.me, call("count"), consistency=consistency, deadline_ms=50)
        bench.pass_time(200)
        assert bench.only_answer(request).code == Code.UNAVAILABLE
        assert not [*bench.server.routing.reading.waiting()]

    bench.during_long_command(scene)


@pytest.mark.parametrize("body", [encode_addressed("Sql", b"junk"), CALL_HEAD])
def test_a_malformed_call_has_a_name_too(bench, body):
    """A start replays its refusal from SQLite's notes, which may offer an inner turn."""
    entry = decode_entry(EntryCodec().encode(Command(body), term=1, log_time_ms=0))
    assert describe_entry(entry, bench.server.replica) == "a command"


def test_a_snapshot_that_is_requested_meanwhile_has_the_whole_entry(bench):
    def scene():
        bench.server.snapshots.request()
        bench.pass_time(100)
        assert bench.server.raft.snapshot is None

    request = bench.during_long_command(scene)
    bench.pass_time(400)
    assert bench.server.raft.snapshot.index >= bench.only_answer(request).index


def test_an_inner_turn_has_its_own_stack_and_leaves_that_of_the_call_alone(bench):
    def depth_left(depth=0):
        try:
            return depth_left(depth + 1)
        except RecursionError:
            return depth

    def offer_at_the_limit(frames):
        return (
            offer_at_the_limit(frames - 1) if frames else (inner_iterations.offer(), depth_left())
        )

    seen = []
    bench.scene = lambda: seen.append(depth_left())
    bench.slow_us = 30_000
    limit, frames = sys.getrecursionlimit(), depth_left() - 6
    is_abandoned, left = bench.server.user_code.inner_iterations.calls.call(
        offer_at_the_limit, frames
    )
    assert (is_abandoned, sys.getrecursionlimit()) == (False, limit)
    assert left < 6
    assert seen[0] > 900
