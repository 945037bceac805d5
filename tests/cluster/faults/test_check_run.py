"""`zraft check run` with real processes: a verdict, what is saved, and that nothing is left."""

import contextlib
import json
import os
import select
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest
from msgspec.structs import replace

from tests.cluster.harness import wait_until
from tests.support.processes import with_variable
from zraft.errors import ControlError
from zraft.testing.checker.history import Operation, read_history
from zraft.testing.checker.linearizability import check_history
from zraft.testing.checker.store import check_store
from zraft.testing.checker.store_history import (
    Delivered,
    Line,
    Locked,
    Txn,
    WatchResponse,
    read_store_history,
)
from zraft.testing.live.faults.nemesis import NEMESES, parse_nemeses

pytestmark = pytest.mark.cluster


@pytest.fixture
def place() -> Iterator[Path]:
    """Give a short directory for temporary files; afterwards no process of it is alive."""
    path = Path(tempfile.mkdtemp(prefix="zt"))
    try:
        yield path
        assert processes_in(path) == []
    finally:
        for pid in processes_in(path):
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        shutil.rmtree(path, ignore_errors=True)


def processes_in(place: Path) -> list[int]:
    """Return the pids of all processes whose temporary files are there."""
    return with_variable("TMPDIR", place)


def command(place: Path, *words: str) -> tuple[list[str], dict[str, str]]:
    """Return the command line of a run, and its environment."""
    code = "import sys; from zraft.cli.main import main; sys.exit(main())"
    arguments = [sys.executable, "-c", code, "check", "run", "--out", str(place / "runs"), *words]
    return arguments, {**os.environ, "TMPDIR": str(place)}


@pytest.mark.thorough
def test_a_run_gives_a_verdict_and_keeps_what_it_saw(place: Path) -> None:
    """Kills and pauses happen, the history is judged, saved, and judged the same again."""
    arguments, environ = command(
        place, "--nemesis", "kill,pause", "--time", "6s", "--seed", "7", "--nodes", "3", "--json"
    )
    done = subprocess.run(arguments, env=environ, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    document = json.loads(done.stdout)
    assert (document["schema"], document["ok"]) == ("zraft.check.run/1", True)
    assert document["counts"]["ok"] >= 120
    assert min(document["faults"].values()) >= 1
    assert (document["crashes"], document["shortfalls"]) == ([], [])
    directory = Path(document["directory"])
    history = read_history(directory / "history.jsonl")
    check_one_at_a_time(history)
    assert len(history) == document["check"]["operations"]
    assert check_history(history, use_index=False).verdict == document["check"]["verdict"]
    faults = [json.loads(line) for line in (directory / "faults.jsonl").read_text().splitlines()]
    assert len(faults) == sum(document["faults"].values())
    assert (directory / "logs" / "n1" / "log.jsonl").exists()
    assert sorted(path.name for path in place.iterdir()) == ["runs"], "the cluster left files"


@pytest.mark.thorough
def test_transactions_watches_locks_and_queues_hold(place: Path) -> None:
    """While nodes are killed. Each judge finds an error planted afterwards."""
    words = "--workload mixed --clients 12 --nemesis kill --time 6s -n 3 --json"
    arguments, environ = command(place, *words.split())
    done = subprocess.run(arguments, env=environ, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    document = json.loads(done.stdout)
    found = document["check"]
    assert (found["verdict"], found["complaints"], found["unexplained"]) == ("consistent", [], [])
    assert min(found["revisions"], found["heard"]) > 50
    history = read_store_history(Path(document["directory"]) / "history.jsonl")

    def broken_by(line: Line, *instead: Line) -> set[str]:
        changed = [*instead, *(other for other in history if other is not line)]
        return {complaint.rule for complaint in check_store(changed).complaints}

    txn = next(line for line in history if isinstance(line, Txn) and line.status == "ok")
    heard = next(line for line in history if isinstance(line, WatchResponse) and line.events)
    held = next(line for line in history if isinstance(line, Locked))
    job = next(line for line in history if isinstance(line, Delivered) and line.status == "ok")
    assert broken_by(txn, txn) == set()
    assert "answer" in broken_by(txn, replace(txn, answers=[7] * len(txn.answers)))
    assert "missed" in broken_by(heard, replace(heard, events=[]))
    assert "token" in broken_by(held, held, replace(held, process="twin"))
    assert "lost" in broken_by(job, replace(job, status="fail"))


@pytest.mark.thorough
def test_everything_holds_while_disks_power_and_clocks_fail(place: Path) -> None:
    """A node that stops on an injected error has not crashed."""
    words = "--workload mixed --clients 12 --nemesis disk,power,clock --time 12s -n 3 --seed 1"
    arguments, environ = command(place, *words.split(), "--json")
    done = subprocess.run(arguments, env=environ, capture_output=True, text=True, check=False)
    document = json.loads(done.stdout)
    assert (document["check"]["verdict"], document["crashes"]) == ("consistent", []), done.stderr
    assert sum(document["faults"].values()) >= 3
    history = Path(document["directory"]) / "history.jsonl"
    again = [*arguments[:4], "file", str(history), "--clock-faults"]
    assert subprocess.run(again, capture_output=True, check=False).returncode == 0


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("workload", "verdict"), [("register", "linearizable"), ("txn", "consistent")]
)
def test_histories_through_the_etcd_gateways_hold(place: Path, workload: str, verdict: str) -> None:
    """While nodes are killed, which closes their gateways' ports."""
    words = f"--etcd --workload {workload} --nemesis kill --time 6s -n 3 --json"
    arguments, environ = command(place, *words.split())
    done = subprocess.run(arguments, env=environ, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    document = json.loads(done.stdout)
    assert document["check"]["verdict"] == verdict
    assert '"no connection"' in (Path(document["directory"]) / "history.jsonl").read_text()


def check_one_at_a_time(history: list[Operation]) -> None:
    """A process id is used again only after its operation ended, and never after an unknown one."""
    free_ns: dict[str | int, int | None] = {}
    for op in history:
        since_ns = free_ns.get(op.process, 0)
        assert since_ns is not None, f"{op.process} went on after an unknown outcome"
        assert op.invoke_ns >= since_ns
        free_ns[op.process] = op.return_ns


@pytest.mark.thorough
def test_a_short_soak_holds(place: Path) -> None:
    """Half a minute of what `scripts/long soak` does for ten: all kinds at once, everything holds.

    Linearizable, equal states, no process that ended by itself, nothing that grew.
    """
    kinds = "kill,pause,membership,transfer,snapshot"
    arguments, environ = command(place, "--nemesis", kinds, "--time", "30s", "--json")
    done = subprocess.run(arguments, env=environ, capture_output=True, text=True, check=False)
    document = json.loads(done.stdout)
    told = done.stdout + done.stderr  # the seed among it
    assert document["check"]["verdict"] == "linearizable", told
    assert document["crashes"] == [], told
    assert document["counts"]["ok"] >= 600, told
    assert sum(count > 0 for count in document["faults"].values()) >= 4, told


@pytest.mark.thorough
def test_a_run_in_which_nothing_happened_proves_nothing(place: Path) -> None:
    """Of three kinds of faults at most one fits into the time: exit 9, and it says why."""
    arguments, environ = command(
        place, "--nemesis", "kill,pause,partition", "--time", "50ms", "--nodes", "3"
    )
    done = subprocess.run(arguments, env=environ, capture_output=True, text=True, check=False)
    assert done.returncode == 9, done.stdout + done.stderr
    assert "linearizable ✓" in done.stdout
    assert "proves too little ?  only 0 of " in done.stdout


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGKILL])
@pytest.mark.thorough
def test_an_interrupt_leaves_nothing_behind(place: Path, number: signal.Signals) -> None:
    """Ctrl-C, a time limit or a closed terminal amid the faults: no process, no directory.

    After kill -9 the processes end too, but nobody can delete the temporary directory.
    """
    is_killed = number is signal.SIGKILL
    arguments, environ = command(place, "--nemesis", "pause", "--time", "60s", "--nodes", "3")
    # Whoever runs the tests with nohup has them ignore SIGHUP, and every child with them.
    arguments = ["env", "--default-signal=HUP", *arguments]
    process = subprocess.Popen(
        arguments, env=environ, stderr=subprocess.PIPE, stdout=subprocess.DEVNULL
    )
    assert process.stderr is not None
    try:
        said = b""
        looker = select.poll()
        looker.register(process.stderr, select.POLLIN)
        while b"pause n" not in said:
            assert looker.poll(30_000), said
            said += os.read(process.stderr.fileno(), 65536)
        process.send_signal(number)
        assert process.wait(30) == (-number if is_killed else 128 + number)
    finally:
        process.kill()
        process.wait()
        process.stderr.close()
    wait_until(
        "nothing runs",
        lambda: not processes_in(place) or None,
        timeout_ms=30_000 if is_killed else 5_000,
    )
    assert is_killed or sorted(path.name for path in place.iterdir()) == ["runs"]


def test_kinds_of_faults_are_checked_before_anything_starts() -> None:
    """A typo costs nothing, and the message lists what there is."""
    assert parse_nemeses("kill, pause,kill") == ["kill", "pause"]
    assert parse_nemeses("none") == []
    with pytest.raises(ControlError) as caught:
        parse_nemeses("kil")
    assert all(kind in caught.value.why for kind in NEMESES)


@pytest.mark.thorough
@pytest.mark.parametrize("bug", ["", "slow-result-dropped", "short-timeout-strands-others"])
def test_the_workload_of_threads_notices_a_client_that_stalls(place: Path, bug: str) -> None:
    words = "--workload threads --nemesis pause --time 2s --nodes 3 --clients 2 --seed 1 --json"
    arguments, environ = command(place, *words.split())
    if bug:
        arguments[2] = (
            f"from zraft.testing.planted_bugs.catalog import plant; plant({bug!r}); {arguments[2]}"
        )
    done = subprocess.run(arguments, env=environ, capture_output=True, text=True, check=False)
    document = json.loads(done.stdout)
    assert document["check"]["verdict"] == "linearizable"
    stalls = "; ".join(document["stalls"])
    assert bool(stalls) == (done.returncode == 8) == bool(bug), stalls
    assert not bug or "succeeded within" in stalls
    assert bug != "slow-result-dropped" or "was lost" in stalls
