"""Power cuts of real processes lose no acknowledged write, unless the sync is removed.

Some values are sparse, all zeros, or shaped like the log's headers. `ZRAFT_TEST_CUTS=50` sets the
number of cuts, and `ZRAFT_TEST_SEED` repeats their losses.
"""

import os
import random
import secrets
import sys
from itertools import count

import pytest

from tests.cluster.harness import live_cluster, wait_until
from tests.cluster.storage.test_durability import check_states, check_writes
from tests.cluster.writers import writers_on
from zraft import Client
from zraft.faults.power import surviving_share
from zraft.protocol.node import CrashAt

pytestmark = pytest.mark.cluster

CUTS = int(os.environ.get("ZRAFT_TEST_CUTS") or 4)
CUTS_OF_A_CLUSTER = 20  # its store grows, and so would the time for each start
OFTEN_NEW_FILES = {
    "storage": {"segment_bytes": 65_536, "prealloc_bytes": 65_536},
    "snapshot": {"min_log_bytes": 16_384},
}
WITHOUT_SYNC = """
import sys
if "zraft.node" in sys.orig_argv:
    from zraft.storage.log_files import WalFiles
    from zraft.storage.mark import EndMarkFile
    WalFiles.sync_file = EndMarkFile.sync = lambda *arguments: None
"""


@pytest.fixture
def without_sync(tmp_path):
    """Return the environment in which nodes never sync their log."""
    (tmp_path / "sitecustomize.py").write_text(WITHOUT_SYNC)
    return {"PYTHONPATH": str(tmp_path)}


def seed_that_loses_everything(name):
    return next(seed for seed in count(1) if surviving_share(random.Random(f"{seed}:{name}")) <= 0)


def check_power_cuts(live, cuts):
    """Cut the power of all nodes again and again under load; return what they lost."""
    seed = int(os.environ.get("ZRAFT_TEST_SEED") or secrets.randbits(32))
    sys.stderr.write(f"seed of the power cuts: {seed}\n")
    rng, losses = random.Random(seed), []
    with writers_on(live, awkward=3) as writers:
        for _ in range(cuts):
            leader = live.leader(timeout_ms=30_000)
            began = live.status(leader).commit
            wait_until(
                "writes flow",
                lambda: live.status(leader).commit > began + 10 or None,  # noqa: B023
                timeout_ms=30_000,
            )
            cut = live.cluster.faults.power_cut("all", seed=rng.randrange(1, 1 << 31))
            losses += filter(None, cut.values())
            refusals = [one.failure for one in live.cluster.act("start", live.names) if one.failure]
            assert not refusals, f"acknowledged writes are lost: {refusals}"
        history = writers.stop()
    check_states(live.converged(timeout_ms=60_000))
    check_writes(live, history)
    acknowledged = sum(write.outcome == "ok" for write in history)
    lost_bytes = sum(loss.lost_bytes for loss in losses)
    sys.stderr.write(
        f"{acknowledged} acknowledged writes; {lost_bytes} unsynced bytes lost,"
        f" in {sum(loss.lost_bytes > 0 for loss in losses)} of {len(losses)} cuts of a node\n"
    )
    return losses


@pytest.mark.slow
@pytest.mark.timeout(900 + 20 * CUTS)
def test_power_cuts_of_all_nodes_under_load_lose_no_acknowledged_write():
    for done in range(0, CUTS, CUTS_OF_A_CLUSTER):
        with live_cluster(3, settings=OFTEN_NEW_FILES) as live:
            losses = check_power_cuts(live, min(CUTS - done, CUTS_OF_A_CLUSTER))
            assert any(loss.unsynced_bytes for loss in losses)


@pytest.mark.thorough
@pytest.mark.local_paths
def test_the_same_cuts_expose_nodes_that_do_not_sync(without_sync):
    with (
        live_cluster(3, settings=OFTEN_NEW_FILES, environ=without_sync) as live,
        pytest.raises(AssertionError, match="acknowledged writes are lost"),
    ):
        check_power_cuts(live, 10)


@pytest.mark.local_paths
@pytest.mark.portable
def test_a_missing_sync_survives_a_kill_but_not_a_power_cut(without_sync):
    with (
        live_cluster(1, environ=without_sync) as live,
        Client(live.cluster.name, environ=live.environ, timeout=30) as client,
    ):
        client.kv.put("killed", "1")
        live.cluster.act("kill", ["n1"])
        live.bring_up()
        seed = seed_that_loses_everything("n1")
        live.cluster.faults.track_writes("n1", seed=seed)
        client.kv.put("cut", "2")
        (cut,) = live.cluster.act("kill", ["n1"], power_cut=True)
        assert live.events("supervisor", "fault.power_cut")[0]["lost_bytes"] >= 512
        assert cut.power_loss.lost_bytes == cut.power_loss.unsynced_bytes >= 512
        live.bring_up()
        assert [item.key for item in client.kv.scan()] == [b"killed"]


def test_a_crash_point_cuts_the_power_between_a_write_and_its_sync():
    with live_cluster(1) as live:
        live.cluster.faults.track_writes("n1", seed=seed_that_loses_everything("n1"))
        with writers_on(live) as writers:
            live.cluster.ask("n1", CrashAt("wal.batch.written"))
            (event,) = wait_until(
                "the power is cut",
                lambda: live.events("supervisor", "fault.power_cut") or None,
                timeout_ms=20_000,
            )
            history = writers.stop()
        assert event["lost_bytes"] == event["unsynced_bytes"] >= 512
        live.leader(timeout_ms=30_000)
        check_writes(live, history)
