"""A client core beside a `ServerBench`, with frames that can be delayed; scenes of stale reads."""

import random

from tests.support.server_bench import CLUSTER, ServerBench
from zraft.client.engine.core import ClientCore
from zraft.client.engine.nodes import Member
from zraft.core.model import ChangeKind, EntryId, MemberChange, MemberInfo
from zraft.machine.kv.commands import encode_get, encode_put
from zraft.machine.kv.results import decode_get_result
from zraft.protocol.client import Consistency, Reply

GET = encode_get(b"k")


class WitnessBench(ServerBench):
    """Servers with a leader and the value `old`, and one client with a clock of its own.

    The client's connection `key` leads to the member `abs(key)`, or to `wires[key]`.
    """

    routing_id = b"key"  # and the connection's key

    def __init__(self, nodes=3, keys=None):
        self.side = set()  # reach only each other
        self.to_client = []  # (key, reply)
        super().__init__(nodes)
        self.to_nodes = []  # (key, requests)
        self.sent = []  # (key, request)
        self.wires = {}
        self.deaf = set()  # frames for these stay on their way
        self.mute = set()  # and frames from these
        self.client_ms = 0
        members = [Member(key, f"n{abs(key)}", "") for key in keys or self.ids]
        self.client = ClientCore(members, rng=random.Random(1))
        self.ended = {}
        self.run_for(1000)
        self.put(b"old")

    def reachable(self, a, b):
        return super().reachable(a, b) and (a in self.side) == (b in self.side)

    def on_reply(self, node, client, reply):
        if client.startswith(self.routing_id):
            self.to_client.append((int(client.removeprefix(self.routing_id)), reply))
        else:
            super().on_reply(node, client, reply)

    def put(self, value):
        write = self.request(self.leader(), encode_put(b"k", value))
        self.run_for(100)
        assert self.only_answer(write).code == 0

    def change(self, leader, kind, members):
        steps = [MemberChange(kind, MemberInfo(member, "")) for member in members]
        begun = self.servers[leader].raft.change_members(steps, now_ms=self.now_ms)
        assert isinstance(begun, EntryId), begun

    def depose(self, *allies):
        """Let the others elect a leader and write `new`; the old one and `allies` miss that."""
        self.down = self.side = {self.leader(), *allies}
        self.run_for(2000)
        self.put(b"new")
        self.down = set()

    def submit(self, body=GET, **options):
        return self.client.submit(
            body, Consistency.LINEARIZABLE, timeout_ms=5000, now_ms=self.client_ms, **options
        )

    def exchange(self, later_ms=0):
        """Let the client's time pass, and deliver frames until none moves."""
        client, moved = self.client, True
        self.client_ms += later_ms
        while moved:
            frames = client.outgoing(self.client_ms)
            self.sent += [(key, request) for key, requests in frames for request in requests]
            connects = client.take_connects()
            for key in connects:
                client.on_connected(key, self.client_ms)
            frames, self.to_nodes = _split(self.to_nodes + frames, self.deaf)
            for key, requests in frames:
                server = self.servers[self.wires.get(key, abs(key))]
                server.on_requests(self.routing_id + b"%d" % key, requests, now_ms=self.now_ms)
            self.settle()
            replies, self.to_client = _split(self.to_client, self.mute)
            for key, reply in replies:
                client.on_replies(key, CLUSTER, [reply], self.client_ms)
            moved = bool(connects or frames or replies)
        self.ended |= {finished.request_id: finished.outcome for finished in client.results()}

    def value(self, request_id):
        """Return what a read has returned; None while it waits."""
        outcome = self.ended.get(request_id)
        assert outcome is None or isinstance(outcome, Reply), outcome
        return outcome and decode_get_result(outcome.body).item.value

    def read(self, **options):
        """Read without letting time pass; `sent` then holds only what this read has sent."""
        self.sent = []
        request_id = self.submit(**options)
        self.exchange()
        return self.value(request_id)

    def warm_up(self, reads=70):
        """Read until the client has chosen its witnesses; the next few reads bring no survey."""
        for _ in range(reads):
            self.exchange(20)
            assert self.read() is not None
        while len(self.asked()) > len(self.ids) // 2:
            self.read()
        return self

    def asked(self):
        """Return the connections on which the last read has sent a question."""
        return [key for key, request in self.sent if request.consistency == Consistency.QUESTION]


def _split(items, held):
    return [item for item in items if item[0] not in held], [i for i in items if i[0] in held]


# Each scene returns what a read gets from a deposed leader: None if it waits, `old` if it is stale.


def read_at_a_deposed_leader(nodes=3):
    bench = WitnessBench(nodes).warm_up()
    bench.depose(*bench.asked()[1:])  # only one witness knows better
    return bench.read()


def read_while_a_deposed_leader_removes_the_others():
    bench = WitnessBench().warm_up()
    old = bench.leader()
    bench.depose()
    bench.deaf = set(bench.ids)
    read = bench.submit()
    bench.exchange()
    bench.change(old, ChangeKind.REMOVE, set(bench.ids) - {old})
    bench.deaf = set(bench.ids) - {old}
    bench.exchange()
    return bench.value(read)


def read_with_the_voters_of_before_a_change():
    bench = WitnessBench(5)
    leader = bench.leader()
    learners = [member for member in bench.ids if member != leader][:2]
    bench.change(leader, ChangeKind.DEMOTE, learners)
    bench.run_for(500)
    (witness,) = bench.warm_up().asked()
    bench.change(leader, ChangeKind.PROMOTE, learners)
    bench.run_for(500)
    bench.depose(witness)  # two of the three voters that the client knows, but of five now
    return bench.read()


def read_while_an_earlier_answer_is_on_its_way():
    bench = WitnessBench().warm_up()
    bench.mute = set(bench.asked())
    assert bench.read() is None
    bench.depose()
    read = bench.submit()
    bench.exchange()
    bench.mute = set()
    bench.exchange()
    return bench.value(read)
