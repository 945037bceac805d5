"""`zraft bench` on real nodes: what it counts happened, and it leaves the cluster as it was."""

import json
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest

from scripts.benchmarks.helper import Helper
from tests.cluster.harness import NAME, LiveCluster, live_cluster
from zraft import Client
from zraft.testing.bench import generator

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


@pytest.fixture(scope="module")
def live() -> Iterator[LiveCluster]:
    """Three nodes that keep their leader on a busy machine."""
    timing: dict[str, int | bool | str] = {"election_min_ms": 4000, "election_max_ms": 5000}
    with live_cluster(3, settings={"timing": timing}) as found:
        yield found


def bench(live: LiveCluster, words: str) -> subprocess.CompletedProcess[str]:
    """Run `zraft bench` without a terminal."""
    program = str(Path(sys.executable).with_name("zraft"))
    command = [program, "bench", *words.split(), "-C", NAME, "--timeout", "60s"]
    return subprocess.run(
        command, env=live.environ, input="", capture_output=True, text=True, check=False
    )


@pytest.mark.thorough
def test_every_counted_write_is_a_revision_and_no_key_stays(
    live: LiveCluster, tmp_path: Path
) -> None:
    """Two clients share the rate. It also writes a trial, the ten keys to read, and a delete."""
    words = "--clients 2 --rate 200 --duration 500ms --reads 50 --keys 10 --json"
    with Client(NAME, environ=live.environ, timeout=60) as client:
        before = client.kv.put("mine", "1").revision
        done = bench(live, f"{words} --svg {tmp_path}/load.svg")
        assert done.returncode == 0, done.stderr
        document = json.loads(done.stdout)
        writes, reads = document["writes"]["count"], document["reads"]["count"]
        assert 0 < writes < writes + reads == 100
        assert client.kv.put("mine", "2").revision - 1 == before + writes + 12
        assert [item.key for item in client.kv.scan()] == [b"mine"]
    assert "latency in ms" in (tmp_path / "load.svg").read_text()


@pytest.mark.thorough
def test_failover_asks_first_and_brings_every_node_back(live: LiveCluster) -> None:
    """Each round is a new term."""
    term = live.converged()["n1"].term
    refused = bench(live, "failover --rounds 2")
    assert (refused.returncode, "--yes" in refused.stderr) == (2, True)
    done = bench(live, "failover --rounds 2 --yes --json")
    assert done.returncode == 0, done.stderr
    assert [ms > 0 for ms in json.loads(done.stdout)["rounds_ms"]] == [True, True]
    assert live.converged()["n1"].term >= term + 2


@pytest.mark.thorough
def test_failover_does_not_need_a_pause_in_the_writes(live):
    with Helper(generator.__name__, [NAME], live.environ, end_ms=0) as writer:
        writer.wait_ready()
        load = generator.Load(outstanding=4, duration_ms=600_000, interval_ms=600_000)
        writer.tell(msgspec.json.encode(load).decode())
        live.cluster.wait_for(
            [f"index>={live.cluster.statuses()['n1'].commit + 100}"], timeout_ms=60_000
        )
        done = bench(live, "failover --rounds 2 --yes --json")
    assert done.returncode == 0, done.stderr
    assert len(json.loads(done.stdout)["rounds_ms"]) == 2
