"""Writers of a database take turns in simulated worlds, with and without keys of their own."""

from contextlib import suppress
from dataclasses import dataclass
from itertools import count, pairwise

import pytest

from tests.support.sim_worlds import MS, busy_with, make_world, named, run
from zraft.client.engine.sessions import ClientSession
from zraft.errors import RequestError, ZraftError
from zraft.machine.kv import commands as kv
from zraft.machine.kv import results
from zraft.node.server.turns.queues import Queues
from zraft.protocol import turns
from zraft.protocol.client import Consistency, Flag
from zraft.sqlite.store.turn import LONG_MS, Turn
from zraft.testing.sim.clients.shell import ClientShell
from zraft.testing.sim.listener import Listener
from zraft.testing.sim.runner import Simulation

PREFIX = b"sqlite/db/"
HEAD = PREFIX + turns.HEAD
EVERYTHING = kv.Range(HEAD, PREFIX + turns.AFTER_STAMP)


@dataclass
class Held:
    """A turn, as its writer has seen it."""

    asked_us: int
    granted_us: int
    revision: int
    head_revision: int
    committed: int = 0
    """The revision of its commit, if any writer has learnt of that."""
    ended_us: int = 0
    acknowledged_us: int = 0
    is_failed: bool = False


class Writers(ClientShell):
    """Each process is a generator that yields a request, or for how many µs it pauses."""

    def __init__(self, scene, number, ways, *, may_die=True):
        super().__init__(scene, number, scene.draws(f"writers {number}"))
        self.held, self._ways, self._may_die = {}, ways, may_die
        self.was_refused = False
        self._waiting, self._session, self._ids = {}, ClientSession(is_managed=True), count(1)

    @property
    def outstanding(self):
        return len(self._waiting)

    def start(self):
        for way in self._ways:
            self._resume(self._write(way), None)

    def _finish(self, finished):
        self._scheduler.after(1, self._resume, self._waiting.pop(finished[0]), finished.outcome)

    def _resume(self, process, outcome):
        if self.quiet:
            return
        self._scheduler.events += 1
        is_error = isinstance(outcome, ZraftError)
        step = process.throw(outcome) if is_error else process.send(outcome and outcome.body)
        if isinstance(step, int):
            self._scheduler.after(1 + step, self._resume, process, None)
            return
        session = self._session if step[1] is Consistency.WRITE else None
        self._waiting[self._request(*step, session=session)] = process
        self._pump()

    def _write(self, way):
        while True:
            yield self._draws.exponential(self._plan.think_us)
            turn, asked_us = Turn(PREFIX), self._scheduler.now_us
            turn.id, turn.writer = b"%d" % next(self._ids), b"a writer"
            with suppress(RequestError):
                if grant := (yield from way(self, turn)):
                    turn.key, turn.key_revision = grant.key, grant.key_revision
                    if (yield from self._hold(turn, grant, asked_us)):
                        continue
            with suppress(RequestError):
                yield turn.ending()

    def ask_leader(self, turn):
        asked_us = self._scheduler.now_us
        while True:
            waited_ms = (self._scheduler.now_us - asked_us) // MS
            take = turns.encode(turns.Take(PREFIX, turn.id, turn.writer, 400, waited_ms))
            grant = turns.decode_grant((yield take, Consistency.LINEARIZABLE, Flag.TURN))
            self.was_refused |= grant.needs_key
            if grant.key_revision or grant.needs_key:
                return None if grant.needs_key else grant

    def put_key(self, turn):
        """As a writer of 0.15.0."""
        turn.key = PREFIX + turns.WRITERS + turn.id
        yield from self._put_with_lease(turn, [])
        while True:
            read = yield kv.encode_range(EVERYTHING), Consistency.LINEARIZABLE
            page = results.decode_range_result(read)
            queue = turns.in_order(page.items)
            if turn.key not in [item.key for item in queue]:
                return None
            if (first := queue[0]).key == turn.key:
                return turns.Grant(first.key, b"", 0, False, first[3], page.revision, page.items)
            yield 5 * MS

    def _put_with_lease(self, turn, compares):
        granted = yield kv.encode_grant(1500), Consistency.WRITE
        turn.lease = results.decode_lease_result(granted).lease
        put = kv.Txn(compares, [kv.Set(turn.key, turn.writer, turn.lease)])
        yield kv.encode_txn(put), Consistency.WRITE

    def _hold(self, turn, grant, asked_us):
        """Return whether the turn needs no further end."""
        _, last, _, modified, *_ = next((i for i in grant.items if i[0] == HEAD), (0, b"", 0, 0))
        if last:
            self.held[last].committed = modified
        held = self.held[turn.id] = Held(asked_us, self._scheduler.now_us, grant.revision, modified)
        yield self._draws.exponential(2 * MS)
        if self._draws.chance(0.04):
            yield self._draws.between(LONG_MS, 2 * LONG_MS) * MS
            if not turn.lease:
                yield from self._put_with_lease(turn, [turn._is_unchanged()])
            yield 300 * MS
        if self._may_die and self._draws.chance(0.03):
            yield self._draws.exponential(500 * MS)  # paused, with its background
        held.ended_us = self._scheduler.now_us
        if self._draws.chance(0.3):
            return False
        checks = [
            kv.Compare(kv.Target.MOD_REVISION, kv.Relation.EQUAL, HEAD, modified),
            kv.Compare(kv.Target.VERSION, kv.Relation.GREATER, turn.key, 0),
        ]
        turn.has_written = held.is_failed = True
        commit = kv.Txn(checks, [kv.Put(HEAD, turn.id), turn.passing_on()])
        result = results.decode_txn_result((yield kv.encode_txn(commit), Consistency.WRITE))
        if result.succeeded:
            held.committed, held.acknowledged_us = result.revision, self._scheduler.now_us
            held.is_failed = False
        return result.succeeded

    def faults(self):
        found = set()
        for done in (one for one in self.held.values() if one.committed):
            for other in self.held.values():
                is_later = other.revision > done.revision or other.asked_us > done.granted_us
                if is_later and other.revision < done.committed:
                    found.add("an earlier commit has arrived after a turn began")
                if (
                    0 < done.acknowledged_us < other.asked_us
                    and other.head_revision < done.committed
                ):
                    found.add("a turn has missed an acknowledged commit")
        return found


class WithWriters(Listener):
    def __init__(self, ways, **options):
        self._ways, self._options = ways, options

    def on_world(self, world):
        self.writers = Writers(world.scene, len(world.clients) + 1, self._ways, **self._options)
        world.clients.append(self.writers)


NEW = [Writers.ask_leader] * 4
MIXED = [*NEW, Writers.put_key]
WORLDS = {
    "elections": busy_with("kill", "pause", "isolate", "transfer", think_us=20 * MS),
    "clients": busy_with("kill", "slow-client", "cut-client", "backlog", world="slow-clients"),
    "members": named("members,snapshots,sessions,thrift,backlogs", clients=1, processes=2),
}


def writers_in(plan, ways):
    listener = WithWriters(ways)
    assert Simulation(plan, time_s=5, listener=listener).run().violations == []
    return listener.writers


@pytest.mark.ci_cases(1)
@pytest.mark.slow
@pytest.mark.parametrize("world", WORLDS)
@pytest.mark.parametrize("seed", range(12))
def test_no_turn_is_stale_and_no_earlier_commit_arrives(world, seed):
    writers = writers_in(WORLDS[world](seed), MIXED if seed % 2 else NEW)
    assert writers.held or writers.was_refused  # the faults may keep the level from rising
    assert writers.faults() == set()


def forget_the_holders(monkeypatch):
    adopt = Queues._adopt

    def adopt_without_holders(queues, *arguments):
        adopt(queues, *arguments)
        for queue in queues.by_prefix.values():
            queue.holder = None

    monkeypatch.setattr(Queues, "_adopt", adopt_without_holders)


def overlook_other_keys(monkeypatch):
    keys = Queues._keys

    def only_the_leaders(queues, prefix):
        return [key for key in keys(queues, prefix) if key.lease == turns.LEADERS_LEASE]

    monkeypatch.setattr(Queues, "_keys", only_the_leaders)


@pytest.mark.thorough
@pytest.mark.parametrize("plant", [forget_the_holders, overlook_other_keys])
def test_a_planted_bug_is_found(plant, monkeypatch):
    plant(monkeypatch)
    assert any(writers_in(WORLDS["elections"](seed), MIXED).faults() for seed in range(20))


@pytest.mark.slow
@pytest.mark.ci_cases(2)
@pytest.mark.parametrize("seed", range(10))
def test_a_killed_leader_fails_no_commit_and_pauses_writes_briefly(seed):
    listener = WithWriters(NEW, may_die=False)
    world = make_world(listener, seed=seed, hint=1.0, think_us=2 * MS, processes=1, down_us=10**9)
    run(world, 37 * seed)
    world.nodes.leader().crash(power=False)
    killed_us = world.scheduler.now_us
    run(world, 800)
    *held, _ = listener.writers.held.values()
    assert not any(one.is_failed for one in held)
    gaps = [two.granted_us - max(one.ended_us, one.acknowledged_us) for one, two in pairwise(held)]
    assert held[-1].granted_us > killed_us
    assert max(gaps) < 350 * MS
