"""etcdctl under load and faults. These checks depend on timing, so CI does not run them."""

import contextlib

import pytest

from tests.conformance.etcdctl import Etcdctl
from tests.conformance.processes import eventually
from zraft import clock

LOCK_TTL_S = 10


@pytest.fixture
def etcdctl(cluster, tmp_path):
    return Etcdctl(cluster.endpoints, tmp_path)


def test_check_perf(etcdctl):
    """150 writes a second for a minute; none may take over half a second."""
    done = etcdctl.attempt("check", "perf", "--load=s")
    verdicts = [line for line in done.stdout.splitlines() if "%" not in line]
    assert (done.returncode, verdicts[-1]) == (0, "PASS"), verdicts


@pytest.mark.parametrize("fault", ["killed", "isolated"])
def test_lock_and_watch_survive_the_loss_of_the_leader(cluster, etcdctl, fault):
    leader = cluster.leader()
    majority = etcdctl.at(",".join(cluster.urls[node] for node in cluster.followers()))
    # etcd's client leaves a dead endpoint, but can stay with an isolated one for too long.
    client = etcdctl if fault == "killed" else majority
    key, lock = f"{fault}/key", f"{fault}/lock"
    first = etcdctl.put(key, "0")
    with contextlib.ExitStack() as stack:
        watch = stack.enter_context(client.background("watch", key, f"--rev={first}"))
        holder = stack.enter_context(client.background("lock", f"--ttl={LOCK_TTL_S}", lock))
        holder.wait_for_text(f"{lock}/")
        held = etcdctl.json("get", "--prefix", lock)["kvs"]
        written = ["0"]
        with getattr(cluster, fault)(leader):
            eventually("another node leads", lambda: cluster.leader() != leader)
            until_ms = clock.now_ms() + 1500 * LOCK_TTL_S
            while clock.now_ms() < until_ms:
                written.append(str(len(written)))
                client.put(key, written[-1])
                watch.wait_for_text(f"\n{written[-1]}\n")
        assert etcdctl.json("get", "--prefix", lock)["kvs"] == held
        assert watch.output().split() == [word for one in written for word in ("PUT", key, one)]


def test_an_isolated_node_serves_only_serializable_reads(cluster, etcdctl):
    node = cluster.followers()[0]
    alone, majority = etcdctl.at(cluster.urls[node]), etcdctl.at(cluster.urls[cluster.leader()])
    alone.put("stale", "old")
    with cluster.isolated(node):
        majority.put("stale", "new")
        assert alone("get", "stale", "--consistency=s") == ["stale", "old"]
        assert "etcdserver: no leader" in alone.attempt("watch", "stale").stderr
        refusal = alone.error("put", "refused", "x", "--command-timeout=10s")
        if cluster.is_zraft:  # etcd 3.4 waits for a leader until the deadline
            assert refusal == "Error: etcdserver: no leader"
        assert "unhealthy" in alone.error("endpoint", "health", "--command-timeout=2s")
    assert alone("get", "stale") == ["stale", "new"]
