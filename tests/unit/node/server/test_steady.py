"""Servers that take quick turns say what they would say in full turns, at the same time."""

from types import SimpleNamespace

import pytest

from tests.support.server_bench import ServerBench
from zraft.core.state import FAR_MS
from zraft.machine.kv.commands import encode_get, encode_grant, encode_put
from zraft.node.server.iteration import Iteration
from zraft.protocol.client import Consistency

NO_BULK = SimpleNamespace(receive=lambda _limit: [], on_timer=lambda _now_ms: None)
NO_CLIENTS = SimpleNamespace(receive=list, receive_forwarded=list, flush_replies=lambda: None)


class Loops:
    """Runs the servers of a bench as a node's loop does, and records all that they send."""

    def __init__(self, *, may_be_quick):
        self.bench = bench = ServerBench(3)
        self.may_be_quick, self.said, self.full_turns = may_be_quick, [], []
        self.inboxes = {me: [] for me in bench.ids}
        self.turns = {me: self._make_turn(me) for me in bench.ids}

    def _make_turn(self, me):
        def receive(_limit):
            messages, self.inboxes[me] = self.inboxes[me], []
            return messages

        peers = SimpleNamespace(
            receive=receive, inbox_empty=True, downs=list, on_timer=NO_BULK.on_timer
        )
        ports = {"peers": peers, "bulk": NO_BULK, "clients": NO_CLIENTS}
        bench = self.bench
        return Iteration(bench.servers[me], **ports, now_ms=lambda: bench.now_ms, heartbeat_ms=50)

    def turn(self, me):
        turn, now_ms = self.turns[me], self.bench.now_ms
        if now_ms < turn.quick_until_ms:
            turn.run_quickly(now_ms, has_messages=bool(self.inboxes[me]), has_requests=False)
            if turn.next_deadline_ms() > now_ms:
                return
        self.full_turns.append(me)
        while turn.run():
            pass
        if self.may_be_quick:
            turn.allow_quick_iterations(now_ms, until_ms=FAR_MS)

    def request(self, me, body, **options):
        self.bench.request(me, body, **options)
        self.turn(me)

    def run_for(self, duration_ms):
        bench = self.bench
        for _ in range(duration_ms):
            bench.now_ms += 1
            for me in bench.ids:
                if self.turns[me].next_deadline_ms() <= bench.now_ms:
                    self.turn(me)
            while bench.network:
                sent, bench.network = bench.network, []
                self.said += [(bench.now_ms, message) for message in sent]
                for message in sent:
                    if bench.reachable(message.src, message.dst):
                        self.inboxes[message.dst].append(message)
                for me in filter(self.inboxes.get, bench.ids):
                    self.turn(me)


def write(loops):
    loops.request(loops.bench.leader(), encode_put(b"k", b"v"))


def read_at_a_follower(loops):
    loops.request(loops.bench.follower(), encode_get(b"k"), consistency=Consistency.LINEARIZABLE)


def read_stale(loops):
    loops.request(loops.bench.follower(), encode_get(b"k"), consistency=Consistency.STALE)


def let_a_lease_expire(loops):
    loops.request(loops.bench.leader(), encode_grant(1900))


def cut_the_leader(loops):
    loops.bench.cut = {loops.bench.leader()}


def cut_a_follower_and_write(loops):
    loops.bench.cut = {loops.bench.follower()}
    write(loops)


EVENTS = [
    write,
    read_at_a_follower,
    read_stale,
    let_a_lease_expire,
    cut_the_leader,
    cut_a_follower_and_write,
]


def play(event, *, may_be_quick):
    loops = Loops(may_be_quick=may_be_quick)
    loops.run_for(1730)
    assert [bool(turn.quick_until_ms) for turn in loops.turns.values()] == [may_be_quick] * 3
    event(loops)
    loops.run_for(2200)
    loops.bench.cut = set()
    loops.run_for(1000)
    return loops.said, loops.bench.answers


@pytest.mark.slow
@pytest.mark.parametrize("event", EVENTS)
def test_quick_turns_change_no_message_and_no_reply(event):
    assert play(event, may_be_quick=True) == play(event, may_be_quick=False)


def test_an_idle_node_has_two_full_turns_a_second():
    loops = Loops(may_be_quick=True)
    loops.run_for(2000)
    loops.full_turns.clear()
    loops.run_for(3000)
    assert {*map(loops.full_turns.count, loops.bench.ids)} <= {6, 7}
