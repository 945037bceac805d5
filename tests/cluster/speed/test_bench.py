"""The measuring commands on a real cluster: a document comes out, and nothing stays behind."""

import json
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import msgspec
import pytest

from scripts.benchmarks import bounded, watch
from scripts.benchmarks.cluster_load import ClusterLoad
from scripts.benchmarks.compare import slow
from scripts.benchmarks.compare.channel import Channel
from scripts.benchmarks.compare.objects import PAGE_KEYS, Objects
from scripts.benchmarks.compare.rounds import Result
from scripts.benchmarks.compare.servers import revision, start_zraft
from scripts.benchmarks.place import open_cluster, open_place
from tests.cluster.harness import wait_until
from tests.releases.programs import LAST, python, unpack
from zraft.errors import Unavailable
from zraft.testing.bench import generator

pytestmark = [pytest.mark.cluster, pytest.mark.slow, pytest.mark.needs("linux")]

BARE = ["compare", "bare"]
WAIT_MS = 60_000
RUN_S = 240  # on a machine that may be busy
END_S = 30


@contextmanager
def bench(words: list[str], directory: Path) -> Iterator[subprocess.Popen[bytes]]:
    """Run `python -m scripts.benchmarks …`, and end it."""
    command = [sys.executable, "-P", "-m", "scripts.benchmarks", *words, "--dir", str(directory)]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as process:
        try:
            yield process
        finally:
            process.kill()


def wait_for_a_load_on_zraft(process: subprocess.Popen[bytes]) -> None:
    """Return when the first load on zraft has ended, and so the second one begins."""
    assert any(b"zraft, writes" in line for line in process.stderr), "no load was measured"


def running_in(directory: Path) -> list[str]:
    """Return the command lines of all living processes that work in a directory."""
    found = []
    for entry in Path("/proc").iterdir():
        if not entry.name.isdigit() or int(entry.name) == os.getpid():
            continue
        try:
            words = (entry / "cmdline").read_bytes().split(b"\0")
            variables = (entry / "environ").read_bytes()
        except OSError:  # it ended meanwhile, or is not ours
            continue
        if os.fsencode(directory) in b"\0".join([*words, variables]):
            found.append(b" ".join(words).decode())
    return found


@pytest.mark.thorough
def test_compare_prints_a_document_and_leaves_nothing(tmp_path: Path) -> None:
    """Both contenders, and what the machine could do in the same run."""
    with bench([*BARE, "--rounds", "1", "--seconds", "0.05", "--json"], tmp_path) as process:
        out, err = process.communicate(timeout=RUN_S)
    assert process.returncode == 0, err.decode()
    result = msgspec.json.decode(out, type=dict[str, Result])["bare"]
    (bare,), (ours,) = result.samples["writes × 64"].values()
    assert min(bare.per_s, ours.per_s) > 0
    assert "a sync takes" in result.notes[1]
    assert list(tmp_path.iterdir()) == []


@pytest.mark.thorough
@pytest.mark.needs("etcd")
@pytest.mark.needs("etcdctl")
def test_the_rows_of_a_large_store_are_measured_for_both(tmp_path: Path) -> None:
    """The part itself checks that each follower got a snapshot."""
    words = ["compare", "large", "--scale=0.005", "--rounds=1", "--json", "--print-only"]
    with bench(words, tmp_path) as process:
        out, err = process.communicate(timeout=RUN_S)
    assert process.returncode == 0, err.decode()
    *rows, step = msgspec.json.decode(out, type=dict[str, Result])["large"].figures.values()
    assert all(min(row["zraft"] + row["etcd"]) > 0 for row in rows)
    assert step["zraft"][0] > 0
    assert running_in(tmp_path) == list(tmp_path.iterdir()) == []


@pytest.mark.thorough
def test_the_loads_of_kubernetes_write_as_often_as_they_report(tmp_path: Path) -> None:
    """They check guards, events and pages themselves. With no time, each makes one request."""
    count = PAGE_KEYS + 1
    with open_place(str(tmp_path)) as place, start_zraft(place, is_patient=True) as servers:
        first, objects = revision(servers.leader()), Objects(servers, count)
        objects.update(0)
        assert objects.update_watched(0).event_p99_ms > 0
        objects.list(0)
        wait_until(
            "all writes are applied",
            lambda: revision(servers.urls[0]) == first + count + 3 or None,
            timeout_ms=WAIT_MS,
        )
        with pytest.raises(AssertionError, match=r"the guard of .* failed"):
            Objects(servers, 1)
        with (
            closing(Channel(servers.leader())) as channel,
            pytest.raises(Unavailable, match="failed"),
        ):
            channel.call("KV/Put", b"")


@pytest.mark.thorough
def test_a_load_waits_for_the_snapshot_that_the_last_one_began(tmp_path: Path) -> None:
    count = 22_400  # just past the 64 MiB of log that make the first snapshot due
    with open_place(str(tmp_path)) as place, start_zraft(place, is_patient=True) as servers:
        Objects(servers, count)
        servers.settle()
        assert [*place.data.rglob("*.snap")]


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
@pytest.mark.thorough
def test_an_interrupted_run_leaves_nothing(number: signal.Signals, tmp_path: Path) -> None:
    """In the middle of a load: every process ends, every file goes, the exit code says why."""
    with bench([*BARE, "--seconds", "0.5"], tmp_path) as process:
        wait_for_a_load_on_zraft(process)
        process.send_signal(number)
        process.communicate(timeout=END_S)
        assert process.returncode == 128 + number
        assert list(tmp_path.iterdir()) == []
    wait_until("all ended", lambda: running_in(tmp_path) == [] or None, timeout_ms=WAIT_MS)


@pytest.mark.thorough
def test_no_process_outlives_a_killed_run(tmp_path: Path) -> None:
    """Kill -9 in the middle of a load: nodes, supervisor and whoever made the load end, too."""
    with bench([*BARE, "--seconds", "0.5"], tmp_path) as process:
        wait_for_a_load_on_zraft(process)
        process.kill()
        process.wait(END_S)
    wait_until("all ended", lambda: running_in(tmp_path) == [] or None, timeout_ms=WAIT_MS)


@pytest.mark.thorough
def test_a_former_bar_still_runs(tmp_path: Path) -> None:
    with bench(["bars", "--only", "1", "--rounds", "2", "--json"], tmp_path) as process:
        out, err = process.communicate(timeout=RUN_S)
    assert out, err.decode()
    document = json.loads(out)
    (bar,) = document["bars"]
    assert process.returncode == (8 if bar["verdict"] == "missed" else 0)
    assert bar["rounds"] == document["up"]["times_ms"]["cluster up"]
    assert len(bar["rounds"]) == 2
    assert list(tmp_path.iterdir()) == []


@pytest.mark.needs("history")
def test_the_generator_imports_only_what_the_last_release_has(tmp_path):
    """`scripts/compare` runs it with that client."""
    program = f"import runpy; runpy.run_path({generator.__file__!r})"
    subprocess.run([*python(unpack(LAST, tmp_path)), "-c", program], check=True)


@pytest.mark.thorough
def test_put_measures_the_load_that_its_flags_name(tmp_path: Path) -> None:
    words = "put --nodes 1 --outstanding 2,16 --size 8 --count 50 --rounds 1 --json".split()
    with bench(words, tmp_path) as process:
        out, err = process.communicate(timeout=RUN_S)
    assert process.returncode == 0, err.decode()
    cells = json.loads(out)["cells"]
    assert [(cell["nodes"], cell["outstanding"]) for cell in cells] == [(1, 2), (1, 16)]
    for rates in (cell[name] for cell in cells for name in ("bare", "zraft")):
        assert 0 < rates["p50_ms"] <= rates["max_ms"]
    assert list(tmp_path.iterdir()) == []


@pytest.mark.thorough
def test_many_writes_over_few_keys_keep_a_small_log(tmp_path: Path) -> None:
    """A short `scripts/bench bounded`: eight times what makes a snapshot goes through the log."""
    spec = bounded.Spec(
        writes=12_000,
        min_log_bytes=256 << 10,
        segment_bytes=64 << 10,
        trailing_entries=500,
        trailing_bytes=64 << 10,
        outstanding=200,
        looks=6,
    )
    with (
        open_place(str(tmp_path)) as place,
        open_cluster(place, spec.nodes, settings=spec.settings) as cluster,
        ClusterLoad(cluster.name, environ=place.environ()) as load,
    ):
        looks = bounded.measure(spec, cluster, load, place)

        def are_short() -> bool | None:
            last = bounded.look(cluster, place, spec.writes)
            return not bounded.problems(spec, last, judge_memory=False) or None

        # a follower may apply and cut for a moment longer than the writes take
        wait_until("short logs", are_short, timeout_ms=10_000)
    assert len(looks) == spec.nodes * spec.looks
    assert max(one.kept_entries for one in looks[-spec.nodes :]) < spec.writes
    assert list(tmp_path.iterdir()) == []


@pytest.mark.thorough
def test_watch_times_every_event_of_every_watcher(tmp_path: Path) -> None:
    """Ten writes, each to a key with five watchers."""
    with open_place(str(tmp_path)) as place:
        case = watch.Case(watchers=20, keys=4, writes_per_s=50)
        patient = {"election_min_ms": 4000, "election_max_ms": 5000}  # no election fails a write
        found = watch.measure(case, place, seconds=0.2, settings={"timing": {**patient}})
    assert found.events == 50
    assert running_in(tmp_path) == []


TIME_A_HANDSHAKE_AND_A_SYNC = """
import os, socket, time
with socket.create_server(("127.0.0.1", 0)) as server, open("file", "w") as file:
    for step in lambda: socket.create_connection(server.getsockname()), lambda: os.fdatasync(file):
        began = time.monotonic()
        step()
        print(time.monotonic() - began)
"""


@pytest.mark.thorough
@pytest.mark.needs("delays")
def test_the_injected_delays_reach_round_trips_and_syncs(tmp_path: Path) -> None:
    prefix = slow.build(tmp_path)
    slow.Delays(round_trip_ms=200, sync_ms=300).put_in_force(tmp_path)
    command = [*prefix, sys.executable, "-c", TIME_A_HANDSHAKE_AND_A_SYNC]
    round_trip_s, sync_s = map(float, subprocess.check_output(command, cwd=tmp_path).split())
    assert round_trip_s >= 0.2
    assert sync_s >= 0.3
