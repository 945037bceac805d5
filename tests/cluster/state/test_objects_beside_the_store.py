"""Keys, locks, the etcd API and several classes in one cluster of real processes."""

import asyncio
import json
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

import zraft
from tests.cluster.harness import STEADY
from tests.cluster.supervised import home
from tests.etcd.grpc_client import GrpcClient, StatusError
from tests.support.shop import Jobs, Shop
from zraft.etcd.rpc.messages import pb

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

ROOT = Path(__file__).parents[3]
PATIENT = {"timeout": 60}


@pytest.mark.thorough
def test_classes_locks_and_the_etcd_api_share_a_cluster():
    async def fenced_with_asyncio(cluster):
        async with cluster.async_client(**PATIENT) as client:
            async with client.lock("stock", ttl=600) as lock:
                shop = client.proxy(Shop, fence=lock)
                assert await shop.add("pear") == 1
            with pytest.raises(zraft.LockLost, match=r"Shop\.add was refused"):
                await shop.add("pear")

    with (
        home() as place,
        zraft.start(objects=[Shop, Jobs], nodes=1, etcd=True, environ=place.environ) as cluster,
        cluster.client(**PATIENT) as client,
    ):
        client.proxy(Jobs).add("pack")
        lock = client.lock("stock", ttl=600)
        of_any_turn = client.proxy(Shop, fence=lock)
        with pytest.raises(zraft.LockLost, match="nothing was sent"):
            of_any_turn.add("apple")
        with lock:
            of_first_turn = client.proxy(Shop, fence=lock)
            assert (of_first_turn.add("apple"), of_any_turn.add("apple")) == (1, 2)
        with lock:
            assert of_any_turn.add("apple") == 3
            with pytest.raises(zraft.LockLost, match='the fence "stock" is lost'):
                of_first_turn.add("apple")
        with pytest.raises(zraft.LockLost):
            client.proxy(Shop).add("apple", fence=lock)
        assert (of_first_turn.count("apple"), client.proxy(Jobs).count()) == (3, 1)

        def lead(election):
            terms.append(election.token)
            if len(terms) == 1:
                client.kv.delete(election.key)
            return client.proxy(Shop, fence=election).add("plum")

        terms = []
        assert (client.election("primary", ttl=600).run(lead), len(terms)) == (1, 2)
        asyncio.run(fenced_with_asyncio(cluster))

        with pytest.raises(zraft.InvalidCommand, match="no class Other; it holds Jobs, Shop"):
            client.proxy(type("Other", (Shop,), {})).add("apple")
        with pytest.raises(AttributeError, match=r"It is a field: add a @zraft.query"):
            _ = of_any_turn.stock
        with pytest.raises(TypeError, match="a fence is a lock, an election or a job, not str"):
            client.proxy(Shop, fence="stock")
        with GrpcClient(cluster.etcd_urls[0]) as etcd:
            etcd.call(pb.PutRequest(key=b"from", value=b"etcd"))
            assert client.kv.get("from") == b"etcd"
            with pytest.raises(StatusError, match=r"replicated objects.*zraft backup save"):
                etcd.begin(pb.SnapshotRequest()).receive()


def test_a_cluster_without_the_store_says_so():
    with (
        home() as place,
        zraft.start(Shop, nodes=1, environ=place.environ) as cluster,
        cluster.client(**PATIENT) as client,
    ):
        lock = client.lock("stock")
        for call in (lock.__enter__, lambda: client.kv.get("a")):
            with pytest.raises(zraft.InvalidCommand, match="has no key-value store"):
                call()
        lock.key, lock.token = b"of another cluster", 7
        with pytest.raises(zraft.Unsupported, match="cannot fence"):
            client.proxy(Shop, fence=lock).add("apple")
        assert client.proxy(Shop).add("apple") == 1


@pytest.mark.thorough
def test_classes_are_added_to_a_running_store_and_outlive_restarts_and_a_restore(tmp_path):
    def run(*words):
        command = [sys.executable, "-m", "zraft", *words, "--json"]
        done = subprocess.run(
            command, env=environ, cwd=ROOT, capture_output=True, text=True, check=False
        )
        assert done.returncode == 0, done
        return json.loads(done.stdout)

    def state(name):
        with zraft.Client(name, environ=environ, **PATIENT) as client:
            return client.kv.get("a"), client.proxy(Shop).count("apple"), client.proxy(Jobs).count()

    backup = os.fspath(tmp_path / "shop.zbak")
    with home() as place:
        environ = {**place.environ}
        given = {"directory": tmp_path / "data", "nodes": 1, "environ": environ}
        with zraft.start(objects=[Jobs], settings=STEADY, **given) as cluster:
            with cluster.client(**PATIENT) as client:
                client.kv.put("a", "1")
                client.proxy(Jobs).add("pack")
            added = run("cluster", "up", "-C", cluster.name, "--object", "tests.support.shop:Shop")
            assert re.search(r"zraft -C \S+ cluster restart", "".join(added["warnings"]))
            cluster.restart("all")
            assert cluster.proxy(Shop, **PATIENT).add("apple") == 1
        with zraft.start(settings=STEADY, **given) as cluster:
            assert state(cluster.name) == (b"1", 1, 1)
            run("backup", "save", "-C", cluster.name, backup)
        try:
            run("backup", "restore", "-C", "copy", "-n", "1", "--yes", backup)
            assert state("copy") == (b"1", 1, 1)
        finally:
            run("cluster", "down", "-C", "copy", "--purge", "--yes")
