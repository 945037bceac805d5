"""The places of an exhaustive search: which calls are listed, and that each is found again."""

import asyncio
from contextlib import suppress

import pytest

from tests.unit.faults.calls.test_interceptor import Bench
from zraft.faults.calls import interceptor, leases
from zraft.faults.calls.armed import calls_dir
from zraft.faults.calls.call import FellBehind, LeasedKey, Lost, ProgramCall
from zraft.faults.calls.injections import (
    RUN_OWNER,
    count_places,
    read_injections,
    read_places,
    restrict,
)
from zraft.faults.calls.interceptor import Interceptor
from zraft.faults.calls.store import Store
from zraft.testing.live.run.places import KINDS, describe, firsts_first, is_under


class Program:
    """Makes calls against a store that has only leases. `touched` lists what faults have hit."""

    def __init__(self, directory, only, monkeypatch):
        bench = Bench(directory)
        for kind in {strike.kind for strike in only} or KINDS:
            bench.put(kind, seed=1, times=0, by=RUN_OWNER)
        self.directory = calls_dir(bench.supervisor_dir)
        restrict(self.directory, only)
        count_places(self.directory)
        self.holders, self.touched = [], []
        self.interceptor = Interceptor(bench.supervisor_dir, "n1", "etcd", bench.host)
        self.interceptor.reread()

        async def holder(_store, key, **_):
            return next((held for held in self.holders if held.key.startswith(key)), None)

        async def revoke(_store, lease):
            self.holders = [held for held in self.holders if held.lease != lease]
            return 9

        async def answer(*_):
            return 99

        for name, method in {"holder": holder, "revoke": revoke}.items():
            monkeypatch.setattr(Store, name, method)
        for name in ("revision", "compact"):
            monkeypatch.setattr(Store, name, answer)
        monkeypatch.setattr(leases, "RIVAL_MS", 0)
        monkeypatch.setattr(leases, "SHORT_RIVAL_MS", 0)
        monkeypatch.setattr(interceptor, "BEHIND_MS", 0)

    async def call(self, name, *keys, lease=0, api="etcd", client="a"):
        is_write = name != "range"
        call = ProgramCall(
            api=api, client=client, name=name, keys=keys, lease=lease, is_write=is_write
        )
        with suppress(Lost):
            await self.interceptor.before(call, 0)
            call.applied = is_write or None
            if lease:
                call.leased = LeasedKey(keys[0], lease)
                self.holders.append(call.leased)
            elif name == "delete":
                self.holders = [held for held in self.holders if held.key != keys[0]]
            elif name == "range":
                call.leased = next(iter(self.holders), None)
            await self.interceptor.after(call)
        self._note(call)

    async def events(self, *keys, api="etcd", has_puts=True):
        call = ProgramCall(api=api, client="a", name="watch", keys=keys)
        with suppress(Lost, FellBehind):
            await self.interceptor.on_events(call, 5, has_puts=has_puts)
        self._note(call)

    def _note(self, call):
        if call.fault:
            self.touched.append((call.fault.kind, call.name, call.key))


@pytest.fixture
def run(tmp_path_factory, monkeypatch):
    """Give a function that runs a coroutine function under some strikes; it returns the program."""

    def run(main, only=()):
        program = Program(tmp_path_factory.mktemp("run"), only, monkeypatch)
        asyncio.run(main(program))
        program.places = read_places(program.directory)
        return program

    return run


def names(places, kind=""):
    return [describe(place, values=True) for place in places if kind in place.strike.kind]


async def shop(program):
    for number in range(17):
        await program.call("put", b"orders/%d" % number)
    await program.call("lock", b"till/a1", lease=0xA1)
    for number in range(3):
        await program.call("txn", b"receipts/%d" % number)
    await program.call("delete", b"till/a1")
    await program.events(b"prices/1")
    await program.events(b"prices/2", has_puts=False)


@pytest.mark.slow
def test_each_listed_place_is_struck_alone_and_exactly_there(run):
    first = run(shop)
    assert first.touched == read_injections(first.directory) == []
    assert len({place.strike for place in first.places}) == 2 * 22 + 1 + 3 + 2 * 2
    for place in first.places:
        again = run(shop, [place.strike])
        assert read_injections(again.directory) == [place.strike]
        assert again.touched == [(place.strike.kind, place.call, place.keys[0])]


def test_a_write_counts_for_each_lock_that_is_held_at_that_moment(run):
    async def main(program):
        await program.call("lock", b"outer/a1", lease=0xA1)
        await program.call("lock", b"inner/a2", lease=0xA2)
        await program.call("put", b"both")
        program.holders.pop()
        await program.call("put", b"one")
        program.holders.pop()
        await program.call("put", b"none")

    assert sorted(names(run(main).places, "expire")) == [
        'expire at a holder of the lock "inner"',
        'expire at a holder of the lock "outer"',
        'expire at put on "both", under the lock "inner"',
        'expire at put on "both", under the lock "outer"',
        'expire at put on "one", under the lock "outer"',
    ]


def test_a_holder_of_zrafts_lock_is_struck_at_its_own_read_of_the_queue(run):
    async def main(program):
        await program.call("put", b"zraft/lock/till/00000000000000a1", lease=0xA1, api="zraft")
        await program.call("range", b"by a rival", api="zraft", client="b")
        await program.call("range", b"by the holder", api="zraft")
        await program.call("range", b"again", api="zraft")

    (place,) = (place for place in run(main).places if place.strike.kind == "expire")
    assert run(main, [place.strike]).touched == [("expire", "range", b"by the holder")]


def test_an_event_is_found_again_in_another_batch(run):
    async def apart(program):
        await program.events(b"a/1")
        await program.events(b"b/1")
        await program.events(b"zraft/lock/till/01", api="zraft")

    async def together(program):
        await program.events(b"a/1", b"b/1")

    places = [place for place in run(apart).places if place.strike.kind == "cut-watch"]
    assert [place.keys for place in places] == [[b"a/1"], [b"b/1"]]
    assert run(together, [places[1].strike]).touched == [("cut-watch", "watch", b"a/1")]


def test_the_first_call_on_each_subject_comes_before_all_repetitions(run):
    async def main(program):
        for key in (b"line/1", b"line/2", b"line/3", b"user/ann", b"user/bob", b"card", b"card"):
            await program.call("put", key)

    places = firsts_first(run(main).places)
    keys = [place.keys[0] for place in places if place.strike.kind == "lose-reply"]
    assert keys == [b"line/1", b"user/ann", b"card", b"user/bob", b"line/2", b"card", b"line/3"]


@pytest.mark.parametrize(
    ("prefix", "wanted"),
    [
        (b"stock/", ['lose-reply at txn on "orders/1"']),
        (b"ti", ['lose-reply at put on the lock "till"']),
        (b"nothing", []),
    ],
)
def test_a_prefix_matches_any_key_of_a_call_and_the_name_of_a_lock(run, prefix, wanted):
    async def main(program):
        await program.call("grant")
        await program.call("txn", b"orders/1", b"stock/tea")
        await program.call("put", b"zraft/lock/till/00000000000000a1", lease=0xA1, api="zraft")

    chosen = [place for place in run(main).places if is_under(place, prefix)]
    assert names(chosen, "lose-reply") == wanted
