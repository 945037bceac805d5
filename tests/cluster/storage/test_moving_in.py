"""A snapshot of a real etcd becomes a cluster."""

import os
import subprocess

import pytest

from tests.cluster.cli.test_cli import Shell
from tests.cluster.harness import live_cluster
from tests.support.etcd_server import etcd, text
from zraft import Client, Compacted
from zraft.machine.kv.commands import Delete, Put, Range, Set, Txn

pytestmark = [pytest.mark.cluster, pytest.mark.thorough, pytest.mark.needs("etcd", "etcdctl")]

LEASES = {-5: 600, 2**63 - 1: 9 * 10**9, 7: 900}


def fill(server):
    """Give it branch and overflow pages, history, a compaction, leases and a user."""
    for lease, ttl_s in LEASES.items():
        server.call("lease/grant", {"ID": lease, "TTL": ttl_s})
    for round_ in range(3):
        server.txn(Txn([], [Put(b"k/%d" % n, b"%d" % round_ * n) for n in range(round_, 120)]))
    compacted = server.txn(Txn([], [Delete(b"k/5"), Delete(b"k/6")])).revision
    server.call("kv/compaction", {"revision": compacted, "physical": True})
    server.txn(Txn([], [Put(b"k/5", b"again"), Put(b"\0\xff", bytes(range(256)) * 6000)]))
    server.txn(Txn([], [Set(b"negative", b"", -5), Set(b"large", b"v", 2**63 - 1)]))
    server.call("kv/deleterange", {"key": text(b"k/10"), "range_end": text(b"k/11")})
    server.call("auth/user/add", {"name": "kube", "options": {"no_password": True}})


@pytest.mark.local_paths
def test_keys_and_leases_arrive_as_etcd_had_them(tmp_path):
    path = tmp_path / "snapshot.db"
    with etcd() as server:
        fill(server)
        saved = server.range(Range(b"", b""), 0)
        save = ["etcdctl", "--endpoints", server.url, "--command-timeout=60s", "--dial-timeout=60s"]
        environ = {**os.environ, "ETCDCTL_API": "3"}
        subprocess.run([*save, "snapshot", "save", path], check=True, env=environ)

    with live_cluster(1) as live:
        zraft = Shell(live)
        try:
            said = zraft.json("backup", "restore", str(path), "-C", "moved", "-n", "2", "--yes")
            assert (said["etcd"]["revision"], said["etcd"]["keys"]) == (saved.revision, saved.total)
            assert said["etcd"]["left_out"]["users"] == ["kube"]
            with Client("moved", environ=zraft.environ, timeout=60) as client:
                expected = [item._replace(lease=item.lease % 2**64) for item in saved.items]
                assert [*client.kv.scan()] == expected
                for lease, ttl_s in LEASES.items():
                    assert client.kv.lease(lease % 2**64).facts.ttl_ms == 1000 * ttl_s
                assert saved.revision + 10**9 < said["revision"]
                assert client.kv.put("new", "").revision == said["revision"] + 1
                with pytest.raises(Compacted):
                    client.kv.get("k/7", revision=saved.revision)
                client.kv.revoke(2**64 - 5)
                assert client.kv.get("negative") is None
        finally:
            zraft.run("cluster", "down", "--purge", "--yes", "-C", "moved")
