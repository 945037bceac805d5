"""The programs in `examples/`, run as their docstrings say, while their processes die."""

import json
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest

from tests.cluster.bare_nodes import BareNodes
from tests.cluster.harness import wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

EXAMPLES = Path(__file__).parents[3] / "examples"
Process = subprocess.Popen[str]
Start = Callable[..., Process]


@pytest.fixture
def start(one: BareNodes, tmp_path: Path) -> Iterator[Start]:
    """Give what starts an example; afterwards all of them are killed, with their children."""

    def start(name: str, *words: str) -> Process:
        process = subprocess.Popen(
            [sys.executable, EXAMPLES / f"{name}.py", *words],
            env={**os.environ, "ZRAFT_HOME": str(one.base), "ZRAFT_CLUSTER": "c"},
            cwd=tmp_path,
            stdout=subprocess.PIPE,
            text=True,
            process_group=0,
        )
        stack.enter_context(process)
        stack.callback(kill_group, process)
        return process

    with ExitStack() as stack:
        yield start


def kill_group(process: Process) -> None:
    with suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)


def test_job_of_a_dead_worker_is_finished_by_another(start: Start) -> None:
    workers = [start("job_queue", "work", "--visibility", "2") for _ in range(2)]
    script = "if mkdir tried 2>/dev/null; then kill -9 $PPID; else echo second; exit 3; fi"
    job_id = start("job_queue", "submit", "sh", "-c", script).communicate()[0].strip()
    waiting = start("job_queue", "wait", job_id)
    assert (waiting.communicate()[0], waiting.returncode) == ("second\n", 3)
    assert {worker.poll() for worker in workers} == {None, -signal.SIGKILL}


@pytest.mark.thorough
@pytest.mark.needs("linux")
def test_instance_is_listed_while_it_is_healthy_and_its_machine_lives(start: Start) -> None:
    printed = start("discovery", "follow", "web").stdout
    assert printed is not None
    lists = map(json.loads, printed)
    assert next(lists) == []
    with socket.create_server(("127.0.0.1", 0)) as a, socket.create_server(("127.0.0.2", 0)) as b:
        addresses = ["{}:{}".format(*server.getsockname()) for server in (a, b)]
        announcers = [start("discovery", "announce", "web", one, "--ttl", "2") for one in addresses]
        assert addresses in lists  # this reads on until it is so
        a.close()
        assert addresses[1:] in lists
        announcers[1].kill()
        assert [] in lists


def test_no_run_starts_twice_when_leaders_are_paused_and_killed(
    start: Start, tmp_path: Path
) -> None:
    record = tmp_path / "runs"
    record.touch()
    words = ["--every", "1", "--ttl", "1.5", "tick", "sh", "-c", "echo $SCHEDULED_AT $PPID >>runs"]
    pids = {start("scheduler", *words).pid for _ in range(2)}

    def runs() -> list[list[int]]:
        return [[*map(int, line.split())] for line in record.read_text().splitlines()]

    def next_run_by(among: set[int]) -> int:
        before = len(runs())
        return wait_until(
            "a run",
            lambda: next((pid for _, pid in runs()[before:] if pid in among), None),
            timeout_ms=60_000,
        )

    first = next_run_by(pids)
    os.kill(first, signal.SIGSTOP)
    second = next_run_by(pids - {first})
    os.kill(first, signal.SIGCONT)  # it finds the run overdue that the other has just made
    os.kill(second, signal.SIGKILL)
    next_run_by({first})
    times = [due for due, _ in runs()]
    assert len(times) == len(set(times))
