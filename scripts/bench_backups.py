"""Measure a continuous backup to a folder: a database on three nodes, with 10 commits a second.

    .venv/bin/python scripts/bench_backups.py [--megabytes 200] [--rounds 3] [--records 8640]

1. Commits run with the follower stopped by a signal, and with it running, in alternating rounds.
2. The follower is killed. The commits that a fetch then lacks are what the loss of all hosts costs.
3. A day's chain is made of real pages, one for each commit, and is fetched.

    .venv/bin/python scripts/bench_backups.py --upkeep --megabytes 1000

This measures the copy's greatest age instead, on three hosts with addresses of the loopback device:
during a daily full backup and a rolling restart, while the leader's host is replaced, and after a
migration that rewrites half of the rows.

It needs Linux, the extra `sqlite`, and about 15 times the database's size in $TMPDIR.
"""

import argparse
import json
import math
import os
import random
import re
import shutil
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from functools import partial
from pathlib import Path

import psutil

import zraft
import zraft.sqlite
from zraft.cluster.backup.continuous.chains import Chain, ChainFile, chains_in
from zraft.cluster.backup.continuous.folder import Folder
from zraft.cluster.backup.continuous.records import Head, Part, decode_record, encode_record
from zraft.cluster.backup.fold import store_reader
from zraft.storage.backups import open_backup, read_sections

ZRAFT = [sys.executable, "-m", "zraft"]
ROW_BYTES = 1_000
ROUND_S = 20
COMMITS_PER_RECORD = 100
FRESH_S = 15
COPY = Path("copy")
rng = random.Random(1)


def run(*words: str) -> tuple[float, float, int]:
    """Run a command, and return its seconds, its processor's seconds, and its peak bytes."""
    begun = time.monotonic()
    with subprocess.Popen([*ZRAFT, *words, "-q"]) as process:
        peak_bytes = 0
        while psutil.Process(process.pid).status() != psutil.STATUS_ZOMBIE:
            peak_bytes = max(peak_bytes, peak_of(process.pid))
            time.sleep(0.05)
        busy_s = busy_of(process.pid)
    assert process.returncode == 0, words
    return time.monotonic() - begun, busy_s, peak_bytes


def peak_of(pid: int) -> int:
    found = re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())
    return int(found[1]) << 10 if found else 0


def busy_of(pid: int) -> float:
    times = psutil.Process(pid).cpu_times()
    return times.user + times.system


def row() -> str:
    return rng.randbytes(ROW_BYTES // 2).hex()  # it compresses to about half


def chain() -> Chain | None:
    return next(reversed(chains_in(Folder(COPY).paths())), None)


class Load:
    """Each commit replaces a random row, and notes its own time."""

    def __init__(self, db: zraft.sqlite.Connection, megabytes: int) -> None:
        self._db, self._rows = db, megabytes * 10**6 // 1024
        self.last_time = self.oldest_copy_s = 0.0
        db.executescript(
            "CREATE TABLE notes (id INTEGER PRIMARY KEY, text); CREATE TABLE last (at)"
        )
        with db:
            db.execute("INSERT INTO last VALUES (0)")
        for start in range(0, self._rows, 2_000):
            with db:
                ids = range(start, min(start + 2_000, self._rows))
                db.executemany("INSERT INTO notes VALUES (?, ?)", [(one, row()) for one in ids])

    def commits(self, seconds: float) -> list[float]:
        """Commit for a while, and return the durations."""
        durations, begun = [], time.monotonic()
        for number in range(int(10 * seconds)):
            time.sleep(max(0, begun + number / 10 - time.monotonic()))
            values = row(), rng.randrange(self._rows)
            started, self.last_time = time.monotonic(), time.time()
            with self._db as db:
                db.execute("UPDATE notes SET text = ? WHERE id = ?", values)
                db.execute("UPDATE last SET at = ?", [self.last_time])
            durations.append(time.monotonic() - started)
            if (copy := chain()) and copy.last.as_of_ms / 1000 > time.time() - number / 10:
                age_s = time.time() - copy.last.as_of_ms / 1000  # of a file from these commits
                self.oldest_copy_s = max(self.oldest_copy_s, age_s)
        return durations

    def migrate(self) -> None:
        """Rewrite half of the rows in one commit."""
        with self._db as db:
            text = f"lower(hex(randomblob({ROW_BYTES // 2})))"
            db.execute(f"UPDATE notes SET text = {text} WHERE id < ?", [self._rows // 2])


def measure_follower(load: Load, rounds: int) -> None:
    alone: list[float] = []
    beside: list[float] = []
    with subprocess.Popen([*ZRAFT, "backup", "follow", str(COPY), "-q"]) as follower:
        try:
            begun = time.monotonic()
            while chain() is None:
                assert follower.poll() is None
                load.commits(0.5)
            full_s, full_busy_s = time.monotonic() - begun, busy_of(follower.pid)
            print(f"start and full backup: {full_s:.1f} s, {full_busy_s:.1f} s of processor time")
            for _ in range(rounds):
                follower.send_signal(signal.SIGSTOP)
                alone += load.commits(ROUND_S / 2)
                follower.send_signal(signal.SIGCONT)
                beside += load.commits(ROUND_S)
            share = (busy_of(follower.pid) - full_busy_s) / (rounds * 1.5 * ROUND_S)
            print(f"follower: {share:.2%} of a core, peak {peak_of(follower.pid) / 1e6:.0f} MB")
            load.commits(9)  # nearly the worst moment
        finally:
            follower.kill()
    for figure in (statistics.median, statistics.mean):
        without, with_it = figure(alone) * 1000, figure(beside) * 1000
        print(
            f"commit, {figure.__name__}: {without:.2f} ms alone, {with_it:.2f} ms with a follower"
        )
    print(f"greatest age of the copy: {load.oldest_copy_s:.1f} s")


def measure_loss(load: Load) -> None:
    run("backup", "fetch", str(COPY), "last.zbak")
    run("backup", "restore", "last.zbak", "-C", "again", "-n", "1", "--yes")
    with closing(zraft.sqlite.connect("bench", cluster="again")) as db:
        (restored,) = db.execute("SELECT at FROM last").fetchone()
    print(f"lost with all hosts: {load.last_time - restored:.1f} s of commits")
    run("cluster", "down", "--purge", "--yes", "-C", "again")


def measure_day(records: int) -> None:
    copy = chain()
    assert copy is not None
    full = open_backup(COPY / copy.files[0].path)
    items = (item for items in store_reader(read_sections(full)).items() for item in items)
    keys = [item[0] for item in items if len(item[1]) > ROW_BYTES]  # those of the rows' pages
    real = [decode_record((COPY / file.path).read_bytes())[1] for file in copy.files[1:]]
    real_puts = (put for parts in real for part in parts for put in part.puts)
    pages = [put[1] for put in real_puts if len(put[1]) > ROW_BYTES]
    last, size_bytes = copy.last, 0
    for number in range(last.number + 1, records + 1):
        file = ChainFile(last.chain, number, last.time_ms + 1, last.revision + 1)
        moved = zip(
            rng.sample(keys, COMMITS_PER_RECORD), rng.sample(pages, COMMITS_PER_RECORD), strict=True
        )
        puts = [(key, page, 2, file.revision, number, 0) for key, page in moved]
        data = b"".join(encode_record(Head(file.path, last.revision), [Part(puts, [], {})]))
        size_bytes, last = (COPY / file.path).write_bytes(data), file
    print(f"full backup: {full.meta.size_bytes / 1e6:.0f} MB; a record: {size_bytes / 1e3:.0f} kB")
    seconds, busy_s, peak_bytes = run("backup", "fetch", str(COPY), "day.zbak")
    print(
        f"fetch of {last.number} records: {seconds:.1f} s, {busy_s:.1f} s of processor time,"
        f" peak {peak_bytes / 1e6:.0f} MB, result {Path('day.zbak').stat().st_size / 1e6:.0f} MB"
    )


def on_host(number: int, *words: str) -> str:
    """Run a command on a host, and return its output. This program is on the first one."""
    environ = os.environ | {"ZRAFT_HOME": str(home_of(number))}
    return subprocess.check_output([*ZRAFT, *words], env=environ, text=True)


def home_of(number: int) -> Path:
    return Path("state" if number == 1 else f"state{number}").absolute()


def address_of(number: int) -> str:
    return f"127.77.{os.getpid() % 250}.{number}"


def join(number: int, *flags: str) -> None:
    code = json.loads(on_host(1, "cluster", "invite", "--uses", "1", "--json"))["join"]
    on_host(number, "cluster", "join", code, "--host", address_of(number), "-q", *flags)


def replace_leader() -> None:
    on_host(1, "node", "transfer-leadership", "--to", "n3", "-q")
    with closing(
        zraft.Cluster.open("default", os.environ | {"ZRAFT_HOME": str(home_of(3))})
    ) as cluster:
        supervisor, node = cluster.supervisor(), cluster.whoami("n3")
    assert supervisor is not None
    for pid in (supervisor.pid, node.pid):
        os.kill(pid, signal.SIGKILL)
    time.sleep(12)  # only a member that has been silent for ten seconds can be replaced
    join(4, "--replace", "n3")


def age_s() -> float:
    copy = chain()
    return math.inf if copy is None else time.time() - copy.last.as_of_ms / 1000


def wait_for(condition: Callable[[], object]) -> None:
    while not condition():
        time.sleep(0.1)


def measure_beside(load: Load, what: str, work: Callable[[], object]) -> None:
    """Commit during some work, and for a round after it. Print the copy's greatest age."""
    begun, ended, oldest_s = time.monotonic(), math.inf, 0.0
    with ThreadPoolExecutor() as pool:
        working = pool.submit(work)

        def watch() -> None:  # in a thread, because a commit may wait for a leader
            nonlocal ended, oldest_s
            while time.monotonic() < ended + 12:
                oldest_s = max(oldest_s, age_s())
                if working.done():
                    ended = min(ended, time.monotonic())
                time.sleep(0.1)

        watching, commits = pool.submit(watch), 0
        while not watching.done():
            with suppress(zraft.sqlite.OperationalError):  # as in an election
                commits += len(load.commits(1))
        working.result()
    rate = commits / (time.monotonic() - begun)
    print(f"{what}: {ended - begun:.0f} s, {rate:.1f} commits/s, greatest age {oldest_s:.1f} s")


@contextmanager
def fresh_follower(load: Load, *flags: str) -> Iterator[int]:
    """Yield the pid of a follower whose chain has its first record."""
    shutil.rmtree(COPY)
    COPY.mkdir()
    with subprocess.Popen([*ZRAFT, "backup", "follow", str(COPY), *flags]) as follower:
        try:
            while (copy := chain()) is None or not copy.last.number:
                assert follower.poll() is None
                load.commits(1)
            yield follower.pid
        finally:
            follower.terminate()


def measure_upkeep(megabytes: int) -> None:
    run("cluster", "up", "--host", address_of(1), "--http", "off")
    for number in (2, 3):
        join(number)
    with closing(zraft.sqlite.connect("bench")) as db:
        load = Load(db, megabytes)
        with fresh_follower(load, "--full-every", "1s"):
            second = partial(wait_for, lambda: len(chains_in(Folder(COPY).paths())) > 1)
            measure_beside(load, "daily full backup", second)
        with fresh_follower(load) as pid:
            restart = partial(on_host, 1, "cluster", "restart", "--rolling", "-q")
            measure_beside(load, "rolling restart", restart)
            measure_beside(load, "replacement of a host", replace_leader)
            begun, files = time.time(), {*COPY.glob("2*/*")}
            load.migrate()
            ended = time.time()
            print(f"migration: {ended - begun:.0f} s; the copy is then {age_s():.1f} s old")
            while age_s() > min(FRESH_S, time.time() - ended):
                load.commits(0.5)
            size_bytes = sum(path.stat().st_size for path in {*COPY.glob("2*/*")} - files)
            print(
                f"it has the migration, and is at most {FRESH_S} s old, {time.time() - ended:.1f} s"
                f" later, with {size_bytes / 1e6:.0f} MB of records"
            )
            print(f"follower: peak {peak_of(pid) / 1e6:.0f} MB")
    seconds, busy_s, peak_bytes = run("backup", "fetch", str(COPY), "last.zbak")
    print(f"fetch: {seconds:.1f} s, {busy_s:.1f} s of processor time, {peak_bytes / 1e6:.0f} MB")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--megabytes", type=int, default=200)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--records", type=int, default=8_640)
    parser.add_argument("--upkeep", action="store_true")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as home:
        os.chdir(home)
        for name in [name for name in os.environ if name.startswith("ZRAFT_")]:
            del os.environ[name]
        os.environ["ZRAFT_HOME"] = f"{home}/state"
        COPY.mkdir()
        try:
            if options.upkeep:
                measure_upkeep(options.megabytes)
                return
            run("cluster", "up", "-n", "3")
            with closing(zraft.sqlite.connect("bench")) as db:
                load = Load(db, options.megabytes)
                measure_follower(load, options.rounds)
            with closing(zraft.Cluster.open("default", os.environ)) as cluster:
                peaks = [peak_of(one.pid) for one in cluster.statuses().values() if one]
            print(f"smallest peak of a node: {min(peaks) / 1e6:.0f} MB")
            run("cluster", "down", "--purge", "--yes")
            measure_loss(load)
            measure_day(options.records)
        finally:
            for state in Path.cwd().glob("state*"):
                for name in ("default", "again"):
                    down = [*ZRAFT, "cluster", "down", "--here", "--purge", "--yes", "-C", name]
                    environ = os.environ | {"ZRAFT_HOME": str(state)}
                    subprocess.run(down, env=environ, check=False, capture_output=True)


if __name__ == "__main__":
    main()
