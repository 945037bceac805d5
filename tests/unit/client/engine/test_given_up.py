"""A write that its client has given up never follows a later one: a real core, and a replica."""

import random

import pytest

from tests.support.client_shell import CLUSTER, Shell
from tests.support.sessions import ReplicaOfRequests
from zraft.client.engine.sessions import ClientSession
from zraft.core.model import Command, EntryType
from zraft.errors import OutcomeUnknown
from zraft.machine.kv.commands import encode_incr, encode_put
from zraft.machine.kv.store import KV
from zraft.machine.levels import NEWEST, WITH_GIVEN_UP
from zraft.machine.replica import Replica
from zraft.machine.session_ops import SessionLimits, encode_open
from zraft.protocol.client import Code, Flag, Reply


class World(Shell, ReplicaOfRequests):
    """A client whose requests stay on their way until the test delivers them."""

    def __init__(self, level=NEWEST.number):
        Shell.__init__(self)
        ReplicaOfRequests.__init__(self, level)
        self.session = ClientSession(is_managed=True)
        self.ran = []  # the bodies of the commands that have run, in order
        self.write(b"first")
        self.settle()

    def write(self, value, **options):
        return self.submit(body=put(value), session=self.session, **options)

    def deliver(self, sent):
        key, request = sent
        reply = ReplicaOfRequests.answer(self, request, key)
        if reply.index == self.replica.applied.index and not request.flags & Flag.SESSION:
            self.ran.append(request.body)
        self.core.on_replies(key, CLUSTER, [reply], self.now_ms)
        return reply.code

    def settle(self):
        """Deliver all that is sent from now on, and return the outcomes."""
        while self.core.outstanding:
            for sent in self.turn(10):
                self.deliver(sent)
        return self.results()

    def time_out(self):
        self.turn(100)
        (finished,) = self.results()
        assert isinstance(finished.outcome, OutcomeUnknown)
        return finished.name

    def through_a_snapshot(self):
        restored = Replica(KV())
        restored.restore(self.replica.applied, self.replica.snapshot())
        assert restored.digest() == self.replica.digest()
        self.replica = restored


def put(value):
    return encode_put(b"key", value)


@pytest.mark.parametrize("how", ["timeout", "cancel", "interrupt"])
def test_a_late_copy_is_refused_after_a_later_write(how):
    world = World()
    earlier = world.write(b"earlier", timeout_ms=5000)  # keeps `ack_below` from rising
    request_id = world.write(b"old", timeout_ms=100)
    _, late = world.turn()
    if how == "timeout":
        world.time_out()
    elif how == "cancel":
        world.core.cancel(request_id)
    else:  # the exception has struck in the middle of `cancel`
        world.core._table[request_id].done = True
        world.core.restart(world.now_ms)
    world.write(b"new")
    assert world.deliver(world.turn()[-1]) == Code.OK
    world.through_a_snapshot()
    assert world.deliver(late) == Code.BUSY
    assert world.ran == [put(b"first"), put(b"new")]
    assert earlier in world.core._table


def test_the_later_write_waits_for_no_other_entry():
    world = World()
    world.write(b"old", timeout_ms=100)
    world.turn()
    world.time_out()
    world.write(b"new")
    assert put(b"new") in [request.body for _, request in world.turn()]


def test_level_9_keeps_its_rule():
    world = World(WITH_GIVEN_UP - 1)
    world.write(b"old", timeout_ms=100)
    (late,) = world.turn()
    world.time_out()
    world.write(b"new")
    world.settle()
    assert world.deliver(late) == Code.OK


def test_a_write_in_the_successor_outdates_one_in_the_replaced_session():
    world = World()
    request_id = world.write(b"old")
    world.write(b"unknown", timeout_ms=100)
    late, _ = world.turn()
    world.time_out()
    world.write(b"second")
    world.deliver(world.turn()[0])  # opens the successor
    assert world.session.session_id != late[1].session
    world.through_a_snapshot()
    world.core.cancel(request_id)
    world.write(b"new")
    world.deliver(world.turn()[-1])
    assert world.deliver(late) == Code.BUSY


@pytest.mark.parametrize("target", [None, "n1"])
def test_a_write_that_is_still_awaited_is_sent_again_and_runs_once(target):
    world = World()
    slow = world.submit(body=encode_incr(b"n", 1), session=world.session, target=target)
    cancelled = world.write(b"old")
    overtaken, _ = world.turn()
    world.core.cancel(cancelled)
    world.write(b"new")
    world.deliver(world.turn()[0])
    assert world.deliver(overtaken) == Code.BUSY
    outcomes = {one.request_id: one.outcome for one in world.settle()}
    assert outcomes[slow].code == Code.OK
    assert world.ran.count(encode_incr(b"n", 1)) == 1


@pytest.mark.parametrize("by", ["the same client", "another client"])
def test_a_write_can_still_be_repeated_after_a_later_one(by):
    world = World()
    world.write(b"old", timeout_ms=100)
    world.turn()
    name = world.time_out()
    world.write(b"new")
    world.settle()
    if by == "another client":
        world.core = Shell().core
    for _ in range(2):
        world.submit(body=put(b"old"), name=name)
        assert [one.outcome.code for one in world.settle()] == [Code.OK]
    assert world.ran == [put(b"first"), put(b"new"), put(b"old")]


def test_a_repetition_that_timed_out_is_outdated_too():
    world = World()
    world.write(b"old", timeout_ms=100)
    world.turn()
    world.submit(body=put(b"old"), name=world.time_out(), timeout_ms=100)
    (late,) = world.turn()
    world.time_out()
    world.write(b"new")
    world.settle()
    assert world.deliver(late) == Code.BUSY


def test_a_fork_does_not_outdate_the_writes_of_its_parent():
    world = World()
    world.session.move_to("parent")
    world.write(b"of the parent")
    (of_parent,) = world.turn()
    world.session.move_to("child")
    world.core = Shell().core
    world.write(b"opens")
    world.settle()
    cancelled = world.write(b"cancelled")
    world.turn()
    world.core.cancel(cancelled)
    world.write(b"of the child")
    world.settle()
    assert world.deliver(of_parent) == Code.OK


def test_a_user_cannot_name_the_session_of_another_as_a_predecessor():
    world = World()
    world.write(b"mine")
    (mine,) = world.turn()
    opening = Command(encode_open(SessionLimits()), EntryType.SESSION, mine[1].session)
    other = world.apply(opening.of_user(7)).index
    world.apply(Command(put(b"x"), EntryType.COMMAND, other, 1, 1).of_user(7).after_giving_up(5))
    assert [session.given_up for session in world.replica.sessions] == [0, 5]
    assert world.deliver(mine) == Code.OK


@pytest.mark.parametrize("seed", range(8))
def test_no_order_of_delivery_lets_a_write_follow_one_that_began_after_its_end(seed):
    rng, world = random.Random(seed), World()
    bodies, began, ended, succeeded, on_the_way = {}, {}, {}, set(), []
    for step in range(400):
        chance = rng.random()
        if chance < 0.3:
            request_id = world.write(b"%d" % step, timeout_ms=rng.choice([100, 5000]))
            bodies[request_id] = put(b"%d" % step)
            began[bodies[request_id]] = step
        elif chance < 0.35 and (waiting := [one for one in bodies if bodies[one] not in ended]):
            world.core.cancel(request_id := rng.choice(waiting))
            ended[bodies[request_id]] = step
        elif chance < 0.37:
            world.through_a_snapshot()
        elif on_the_way and chance < 0.65:
            world.deliver(on_the_way.pop(rng.randrange(len(on_the_way))))
        on_the_way += world.turn(rng.choice([0, 20]))
        for one in world.results():
            ended[bodies[one.request_id]] = step
            if isinstance(one.outcome, Reply):
                succeeded.add(bodies[one.request_id])
    assert {world.deliver(late) for late in on_the_way} >= {Code.BUSY}
    ran = world.ran[1:]
    assert len(ran) == len(set(ran))
    assert set(ran) >= succeeded != set()
    for position, body in enumerate(ran):
        assert all(began[earlier] <= ended.get(body, 400) for earlier in ran[:position])
