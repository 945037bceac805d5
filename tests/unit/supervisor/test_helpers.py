"""Processes beside the nodes: real ones that end at once, in a time that only the test moves."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import zmq

from zraft import clock
from zraft.system import processes
from zraft_supervisor.helpers import Helper, Helpers

Events = list[tuple[str, dict[str, Any]]]


class Bench:
    """Helpers, their poller, and the time."""

    def __init__(self, directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        (directory / "supervisor").mkdir()
        self.now_ms = 1000
        self.events: Events = []
        self.poller = zmq.Poller()
        self.helpers = Helpers(directory, self.poller, self._report)
        monkeypatch.setattr(clock, "now_ms", lambda: self.now_ms)

    def _report(self, event: str, /, **fields: Any) -> None:
        self.events.append((event, fields))

    def run_to_its_end(self, helper: Helper) -> dict[str, Any]:
        """Start it, wait until it has ended, and return what was reported about that."""
        self.helpers.run([helper])
        assert self.events[-1][0] == "helper.started"
        assert self.poller.poll(10_000)
        self.helpers.run([helper])
        event, fields = self.events[-1]
        assert event == "helper.ended"
        return fields


@pytest.fixture
def bench(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Bench]:
    """Return helpers that are ended after the test."""
    found = Bench(tmp_path, monkeypatch)
    yield found
    found.helpers.close()


def ends_with(code: int) -> Helper:
    """Return a helper that says why and ends."""
    return Helper("h", ("sh", "-c", f"echo because >&2; exit {code}"))


def test_a_crashing_helper_starts_again_later_and_later(bench: Bench) -> None:
    """After 1, 2, 4 … seconds; a crash after more than a minute begins anew."""
    helper = ends_with(1)
    for delay_ms in (1000, 2000, 4000):
        ended = bench.run_to_its_end(helper)
        assert ended == {"name": "h", "exit_code": 1, "delay_ms": delay_ms, "text": "because"}
        assert bench.helpers.next_deadline_ms() == bench.now_ms + delay_ms
        bench.now_ms += delay_ms - 1
        bench.helpers.run([helper])
        assert bench.events[-1][0] == "helper.ended", "not yet"
        bench.now_ms += 1


def test_a_helper_that_cannot_work_is_not_started_again(bench: Bench) -> None:
    """It lacks something that a restart does not bring; it is said once."""
    helper = ends_with(78)
    assert bench.run_to_its_end(helper)["delay_ms"] is None
    bench.now_ms += 1_000_000
    bench.helpers.run([helper])
    assert bench.helpers.next_deadline_ms() is None
    assert len(bench.events) == 2


def test_what_is_no_longer_wanted_is_ended(bench: Bench) -> None:
    """Another command is another helper: the old one goes, the new one comes."""
    sleeps = [Helper("h", ("sh", "-c", f"exec sleep {seconds}")) for seconds in (100, 200)]
    pids = []
    for helper in sleeps:
        bench.helpers.run([helper])
        pids.append(bench.events[-1][1]["child_pid"])
    assert processes.read_stat(pids[0]) is None
    assert processes.read_stat(pids[1]) is not None
    bench.helpers.close()
    assert processes.read_stat(pids[1]) is None
