"""A campaign on a Dask cluster: the outcomes of one machine, whatever workers are lost."""

import os
import re
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec.json
import pytest

import zraft
from tests.cluster.harness import wait_until

pytestmark = pytest.mark.slow

Process = subprocess.Popen[bytes]


class Dask:
    """A Dask cluster on loopback; each of its processes has a session of its own."""

    def __init__(self, directory: Path) -> None:
        """Start a scheduler."""
        self._directory = directory
        self._processes: list[Process] = []
        self.address = self._start(r"Scheduler at: +(\S+)", "scheduler", "--port", "0")

    def start_worker(self) -> Process:
        """Start a worker that runs one seed at a time; return when the scheduler knows it."""
        command = ["worker", self.address, "--no-nanny", "--nthreads", "1"]
        command += ["--local-directory", str(self._directory)]
        self._start(r"Registered to: +(\S+)", *command)
        return self._processes[-1]

    def end(self) -> None:
        """Kill all that still runs."""
        for process in self._processes:
            kill(process)

    def _start(self, until: str, *arguments: str) -> str:
        log = self._directory / f"{len(self._processes)}.log"
        command = [sys.executable, "-m", "dask", *arguments, "--host", "127.0.0.1"]
        with log.open("wb") as file:
            process = subprocess.Popen(
                [*command, "--no-dashboard"],
                stdout=file,
                stderr=file,
                cwd=self._directory,
                env={**os.environ, "PYTHONPATH": str(self._directory)},  # for another zraft
                start_new_session=True,
            )
        self._processes.append(process)
        said = wait_until(until, lambda: re.search(until, log.read_text()), timeout_ms=60_000)
        return said[1]


def kill(process: Process) -> None:
    """End a process and its children at once, as if their machine were lost."""
    if process.poll() is None:
        os.killpg(process.pid, signal.SIGKILL)
        process.wait()


@pytest.fixture
def dask(tmp_path: Path) -> Iterator[Dask]:
    """A cluster without workers."""
    cluster = Dask(tmp_path)
    yield cluster
    cluster.end()


def campaign(*arguments: str) -> Process:
    """Start a campaign of short seeds."""
    command = [sys.executable, "-m", "zraft.testing.sim.campaign", "--time", "1", *arguments]
    return subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE)


def refusal(address: str) -> str:
    """Return what a campaign says that ends because of its configuration."""
    with campaign("--seeds", "0..2", "--dask", address) as refused:
        _, errors = refused.communicate()
    assert refused.returncode == 78, errors.decode()
    return errors.decode()


def outcomes(progress: Path) -> dict[int, dict[str, Any]]:
    """Return the seeds that a campaign has finished, without what depends on the machine."""
    lines = progress.read_bytes().splitlines()[1:] if progress.exists() else []
    documents = [msgspec.json.decode(line) for line in lines]
    return {
        document["seed"]: {key: value for key, value in document.items() if key != "elapsed_ms"}
        for document in documents
    }


@pytest.mark.thorough
def test_a_lost_worker_costs_no_seed(dask: Dask, tmp_path: Path) -> None:
    """Another worker runs what the lost one had, and the report is that of one machine."""
    lost, _ = dask.start_worker(), dask.start_worker()
    spread, alone = tmp_path / "spread.jsonl", tmp_path / "alone.jsonl"
    seeds = ("--seeds", "0..8")
    with campaign(*seeds, "--dask", dask.address, "--progress", str(spread)) as running:
        wait_until("a seed is done", lambda: outcomes(spread) or None, timeout_ms=60_000)
        kill(lost)
        report, errors = running.communicate()
    assert report.startswith(b"8 seeds, 0 failed"), errors.decode()

    with campaign(*seeds, "--progress", str(alone)) as running:
        running.communicate()
    assert outcomes(spread) == outcomes(alone)


@pytest.mark.thorough
def test_workers_need_the_same_zraft(dask: Dask, tmp_path: Path, monkeypatch) -> None:
    """Refused: another source under the same version, and none at all. The worker goes on."""
    copy = tmp_path / "zraft"
    shutil.copytree(Path(zraft.__file__).parent, copy)
    with (copy / "clock.py").open("a") as file:
        file.write("# changed\n")
    # The worker may have begun another seed, whose imports must not write into the deleted package.
    monkeypatch.setenv("PYTHONDONTWRITEBYTECODE", "1")
    worker = dask.start_worker()
    assert "has another zraft" in refusal(dask.address)

    shutil.rmtree(copy / "testing")
    assert "No module named 'zraft.testing'" in refusal(dask.address)
    assert worker.poll() is None


def test_without_a_scheduler_it_says_how_to_start_one() -> None:
    """The error is for people: no traceback."""
    assert refusal("tcp://127.0.0.1:1").startswith("error: no Dask scheduler answers at tcp://127")
