"""A client outlives all the nodes that it knew at first."""

import asyncio
import subprocess

import pytest

import zraft
from tests.cluster.harness import wait_until
from tests.cluster.machines import CODE, PROGRAM, machines
from zraft.topology.addresses import read_known

pytestmark = [pytest.mark.cluster, pytest.mark.thorough]


def test_idle_clients_follow_the_members():
    """Also the one that was never used, the lock's thread, and a request for the new node."""

    async def scene(cluster):
        async with cluster.async_client(timeout=20) as other:
            with (
                cluster.client(timeout=20) as used,
                cluster.client(timeout=20) as unused,
                cluster.client(timeout=20) as holder,
                holder.lock("l", ttl=60) as lock,
                holder.cache("") as cache,
            ):
                used.kv.put("k", "old")
                await other.kv.get("k")
                for words in (("add", "n2"), ("remove", "n1")):
                    command = [PROGRAM, "node", *words, "-C", cluster.name]
                    run = subprocess.run
                    await asyncio.to_thread(run, command, env=cluster.environ, check=True)
                assert used.kv.put("k", "new").node == "n2"
                assert unused.kv.get("k", at="n2") == b"new"
                assert await other.kv.get("k") == b"new"
                wait_until(
                    "the cache follows", lambda: cache.get("k") == b"new" or None, timeout_ms=20_000
                )
                lock.check()
                with pytest.raises(zraft.ZraftError, match='no node "n1"'):
                    used.kv.get("k", at="n1")

    with zraft.start(nodes=1) as cluster:
        asyncio.run(scene(cluster))


def test_an_idle_client_with_an_access_file_follows_the_cluster_to_another_host():
    """Nothing else runs on its machine, and the next program finds the cluster, too."""
    with machines(3) as (old, new, laptop):
        code = CODE.search(old.zraft("cluster", "up", "--host", old.address))[0]
        (old.home.parent / "prod.zraft").write_text(old.zraft("key", "add", "laptop"))
        laptop.zraft("cluster", "use", "prod.zraft")
        with zraft.Client("prod", environ=laptop.environ, timeout=20) as client:
            new.zraft("cluster", "join", code, "--host", new.address)
            directory = laptop.home / "prod"
            wait_until(
                "it has heard",
                lambda: len(read_known(directory).members) == 2 or None,
                timeout_ms=20_000,
            )
            new.zraft("node", "remove", "n1")
            assert client.kv.put("k", "v").node == "n2"
        assert laptop.zraft("kv", "get", "k", "-C", "prod") == "v\n"
