"""Figures and verdicts of the measuring commands; the measuring itself is tests/cluster's."""

from pathlib import Path

import pytest

from scripts.benchmarks import bounded, snapshots
from scripts.benchmarks.bars import BARS
from scripts.benchmarks.command import run
from scripts.benchmarks.compare.command import PARTS
from scripts.benchmarks.latency import Latencies, percentiles
from scripts.benchmarks.place import find_disk
from zraft.errors import ConfigError


def test_percentiles_lie_within_the_values_however_few_there_are() -> None:
    assert percentiles(range(100, -1, -1)) == (50, 99)
    assert percentiles([0, 100]) == (50, 99)
    assert percentiles([7]) == (7, 7)
    assert percentiles([]) == (0, 0)


def test_rates_are_operations_by_the_time_of_the_whole_load() -> None:
    """Latencies are those of single operations, in ms."""
    latencies = Latencies()
    for took_ms in (1, 2, 3):
        latencies.add(took_ms * 1_000_000)
    rates = latencies.finish().rates()
    assert (rates.p50_ms, rates.p99_ms, rates.max_ms) == (2, 2.98, 3)
    assert rates.writes_per_s > 0


@pytest.mark.needs("linux")
def test_data_goes_to_a_disk_or_nowhere(tmp_path: Path) -> None:
    """A directory in memory is refused with what to do; the wanted one is made."""
    with pytest.raises(ConfigError, match="not on a disk"):
        find_disk("/dev/shm/zraft-bench", {})
    assert not Path("/dev/shm/zraft-bench").exists()
    assert find_disk(str(tmp_path / "new"), {}) == (tmp_path / "new").resolve()


def test_failures_are_told_with_their_exit_code(capsys: pytest.CaptureFixture[str]) -> None:
    """What, why and what to try on stderr; an interrupt is 130."""

    def fail() -> int:
        raise ConfigError("no", why="because", try_="yes")

    def interrupt() -> int:
        raise KeyboardInterrupt

    assert run(fail) == 78
    assert capsys.readouterr().err == "error[config]: no\n  why: because\n  try: yes\n"
    assert run(interrupt) == 130


def looks(node: str, log_bytes: list[int], memory_bytes: list[int]) -> list[bounded.Look]:
    """Return what a node held at equal distances."""
    return [
        bounded.Look(
            node=node,
            writes=number * 100,
            log_bytes=log,
            kept_entries=10,
            snapshot_index=number,
            memory_bytes=memory,
        )
        for number, (log, memory) in enumerate(zip(log_bytes, memory_bytes, strict=True))
    ]


def test_a_log_or_a_memory_that_grows_is_a_problem() -> None:
    """The log has a limit; of memory the second half has no more than the first, with a margin."""
    spec = bounded.Spec()
    flat, limit = [100, 110, 109, 112], spec.max_log_bytes
    assert bounded.problems(spec, looks("n1", [1, limit, 5, limit], flat)) == []
    (log,) = bounded.problems(spec, looks("n1", [1, limit + 1, 5, 5], flat))
    assert "n1 had a log" in log
    (memory,) = bounded.problems(spec, looks("n2", [1] * 4, [100, 110, 115, 122]))
    assert "n2 grew from 110 to 122" in memory
    assert bounded.problems(spec, looks("n2", [1] * 4, [1, 2, 3, 4]), judge_memory=False) == []
    (none,) = bounded.problems(spec, looks("n3", [1], [1]))
    assert none == "n3 took no snapshot"


def test_only_stalls_during_the_snapshots_count() -> None:
    before = {
        "loop.turns": 5_000,
        "loop.turns_over_20ms": 10,
        "loop.turns_over_75ms": 2,
        "leader.silences_over_125ms": 7,
        "snapshot.longest_slice_us": 0,
        "snapshot.slices": 300,
        "snapshot.slices_over_10ms": 4,
    }
    later = {"loop.turns": 6_999, "snapshot.longest_slice_us": 9_000, "snapshot.slices": 500}
    after = {**before, **later, "loop.turns_over_20ms": 12}
    found = snapshots.figures({"n1": before}, {"n1": after}, 1000.0, 10)
    assert (found.long_turns, found.longer_turns, found.long_silences) == (2, 0, 0)
    assert found.turns == 1_999
    assert "10 writes; of 200 slices 0 over 10 ms" in found.line()


def test_each_former_bar_is_a_part() -> None:
    assert {bar.part for bar in BARS.values()} <= PARTS.keys()
