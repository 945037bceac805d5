"""Chains that the last release has written, and a chain that outlasts the upgrade from it."""

import subprocess
from types import SimpleNamespace

import pytest

from tests.cluster.backups.following import Clock, driven, fetched, stored, wait_for_copy
from tests.cluster.harness import NAME, wait_until
from tests.cluster.machines import machines
from tests.releases.programs import COMMAND, LAST, python, release, unpack
from zraft import Client
from zraft.cluster.backup.continuous.chains import chains_in
from zraft.cluster.backup.continuous.folder import Folder
from zraft.machine.levels import NEWEST

pytestmark = [pytest.mark.cluster, pytest.mark.thorough, pytest.mark.needs("history")]


def old_cluster(version, host, tmp_path):
    """Start a node of a release, and return the words that run its commands."""
    old = *python(unpack(version, tmp_path / "old")), "-c", COMMAND
    up = "cluster", "up", "-n", "1", "--host", host.address, "-C", NAME
    subprocess.run([*old, *up], env=host.environ, check=True, capture_output=True)
    (tmp_path / "copy").mkdir()
    return old


def test_a_chain_of_0_15_0_is_fetched_whole(tmp_path):
    dest, path = tmp_path / "copy", tmp_path / "fetched.zbak"
    with machines(1, in_process=True) as (host,):
        old = old_cluster(release("0.15.0"), host, tmp_path)
        host.zraft("user", "add", "ada", "-C", NAME)
        words = *old, "backup", "follow", dest, "--every", "50ms", "-C", NAME
        with (
            Client(NAME, environ=host.environ, timeout=30) as client,
            subprocess.Popen(words, env=host.environ, stderr=subprocess.PIPE) as follower,
        ):
            try:
                for number in range(4):
                    client.kv.delete(f"k/{number - 2}")
                    revision = client.kv.put(f"k/{number}", "v", ttl=600).revision
                    wait_for_copy(dest, revision, follower)
            finally:
                follower.kill()
            (chain,) = chains_in(Folder(dest).paths())
            assert len(chain.files) >= 4
            for file in chain.files:
                found = fetched(dest, path, before_us=1000 * file.time_ms + 1)
                assert found.items == stored(client, file.revision)
                assert [*found.users.users] == ["ada"]
            assert [*found.ttls_ms.values()] == [600_000] * 2
        host.zraft("backup", "list", str(dest), "--max-age", "1h")


def test_a_chain_outlasts_the_upgrade_and_its_restore_has_the_new_level(tmp_path, monkeypatch):
    dest, path = tmp_path / "copy", tmp_path / "fetched.zbak"
    with machines(1, in_process=True) as (host,):
        old_cluster(LAST, host, tmp_path)
        live = SimpleNamespace(cluster=SimpleNamespace(name=NAME), environ=host.environ)
        with driven(live, dest, Clock(monkeypatch)) as copy:
            assert fetched(dest, path).level == LAST.level
            host.zraft("cluster", "up", "-C", NAME)
            host.zraft("node", "restart", "n1", "-C", NAME)
            host.zraft("kv", "put", "k", "upgraded", "-C", NAME)
            host.zraft("key", "add", "laptop", "-C", NAME)

            def has_risen():
                copy.round()
                return fetched(dest, path).level == NEWEST.number or None

            wait_until("the copy has the new level", has_risen, timeout_ms=30_000)
            assert (len(copy.chains()), copy.endings) == (1, [])
        host.zraft("backup", "fetch", str(dest), str(path))
        restored = host.json("backup", "restore", str(path), "-C", "again", "-n", "1", "--yes")
        assert [key["label"] for key in restored["keys"]] == ["invitation", "laptop"]
        assert host.zraft("kv", "get", "k", "-C", "again").strip() == "upgraded"
