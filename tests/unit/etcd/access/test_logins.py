"""Logins take turns at one thread, here at a stand-in that the test advances."""

import asyncio
from types import SimpleNamespace

import pytest

from zraft.etcd.access.logins import TOKEN, Logins
from zraft.etcd.rpc.call import Call
from zraft.etcd.rpc.errors import RpcError
from zraft.machine.rights.messages import User, UserInfo


class Bench:
    """Each user's password is its name. `jobs` are the hashes that wait for the thread."""

    def __init__(self):
        self.by_name = {"a": User("a", 2, 3, b"a"), "b": User("b", 4, 5, b"b")}
        self.logins, self.jobs = Logins(self, 1), []
        asyncio.get_running_loop().run_in_executor = self._submit

    def _submit(self, _thread, _function, password, hashed):
        self.jobs.append((asyncio.Future(), password == hashed))
        return self.jobs[-1][0]

    async def ask(self, query, _kind):
        return UserInfo(self.by_name[query.name], [], 1)

    async def begin(self, name, password):
        task = asyncio.create_task(self.logins.verify(Call(None), name, password))
        await asyncio.sleep(0)
        return task

    def finish_jobs(self):
        while self.jobs:
            job, is_right = self.jobs.pop(0)
            job.set_result(is_right)


def test_a_fleet_costs_one_hash_and_a_flood_one_turn():
    async def run():
        bench = Bench()
        for number in range(50):
            await bench.begin("a", b"%d" % number)
            await bench.begin(f"unknown {number}", b"x")
        fleet = [await bench.begin("b", b"b") for _ in range(50)]
        assert len(bench.jobs) == 3
        bench.finish_jobs()
        assert await asyncio.gather(*fleet) == [5] * 50

    asyncio.run(run())


def test_a_remembered_password_makes_guessing_no_faster():
    async def run():
        bench = Bench()
        first = await bench.begin("a", b"a")
        bench.finish_jobs()
        assert await first == 3
        (await bench.begin("a", b"wrong")).cancel()
        with pytest.raises(RpcError, match="too many requests"):
            await bench.logins.verify(Call(None, timeout_ms=5), "a", b"a")
        bench.finish_jobs()
        assert await bench.logins.verify(Call(None), "a", b"a") == 3

    asyncio.run(run())


def test_a_token_is_bound_to_the_secret_and_to_the_cluster():
    def logins(secret, cluster_id):
        return Logins(SimpleNamespace(state=SimpleNamespace(secret=secret)), cluster_id)

    token = logins(b"s", 1).token_for(7)
    assert TOKEN.fullmatch(token)
    assert [logins(*one).holder(token) for one in ((b"s", 1), (b"t", 1), (b"s", 2))] == [7, 0, 0]
