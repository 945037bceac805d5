"""`zraft sqlite export --before` among real writers, of which one has 0.13.0 and leaves no stamps.

`ZRAFT_TEST_SEED` changes the story.
"""

import json
import os
import random
import signal
import sqlite3
import subprocess
import sys
from contextlib import ExitStack, closing
from datetime import datetime
from typing import NamedTuple

import pytest

import zraft
from tests.cluster.in_process import run_in_process
from tests.cluster.supervised import home
from tests.releases.programs import python, release, run_in_turn, unpack
from zraft import clock
from zraft.inputs.times import format_time
from zraft.sqlite.connecting import open_in
from zraft.sqlite.store.cluster import SharedCluster
from zraft.sqlite.store.layout import Keys, State

pytestmark = [pytest.mark.cluster, pytest.mark.thorough]

SEED = int(os.environ.get("ZRAFT_TEST_SEED", "0"))
KEYS = Keys("db")
ROWS = "SELECT * FROM t ORDER BY k"
TABLE = "CREATE TABLE t (k INTEGER PRIMARY KEY, v)"
WRITER = """
import json, os, signal, sys
import zraft.sqlite
from zraft.sqlite.store.writer import Writer

def write_and_maybe_die(self, t, head, write=Writer._write):
    write(self, t, head)
    if head.state == fatal_state:
        os.kill(os.getpid(), signal.SIGKILL)

Writer._write = write_and_maybe_die
for line in sys.stdin:
    sql, fatal_state = json.loads(line)
    db = zraft.sqlite.connect("db", timeout=60)
    db.executescript(f"BEGIN IMMEDIATE; {sql}; COMMIT")
    db.close()
    print("done", flush=True)
"""


class Commit(NamedTuple):
    pid: int | None  # None: it has no stamp
    rows: list
    """What a reader saw afterwards."""
    seen_us: int
    is_dropped: bool = False


class Story:
    """Random steps, and what a reader has seen after each commit."""

    def __init__(self, stack, place, cluster, old_source):
        self.random = random.Random(SEED)
        self.stack, self.cluster, self.old_source = stack, cluster, old_source
        self.directory = place.base
        self.environ = place.environ | {"ZRAFT_CLUSTER": cluster.name}
        self.client = stack.enter_context(cluster.client(timeout=60, once=True))
        self.shared = SharedCluster(self.client)
        stack.callback(self.shared.close)
        self.programs = {"a": [sys.executable], "b": [sys.executable], "old": python(old_source)}
        self.writers, self.commits, self.outcomes, self.compacted = {}, [], set(), 0

    def write(self, who, sql, fatal_state=None):
        if who not in self.writers:
            pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
            words = [*self.programs[who], "-c", WRITER]
            self.writers[who] = self.stack.enter_context(
                subprocess.Popen(words, env=self.environ, **pipes)
            )
        process = self.writers[who]
        print(json.dumps([sql, fatal_state]), file=process.stdin, flush=True)
        if not process.stdout.readline():
            assert self.writers.pop(who).wait() == -signal.SIGKILL
            for turn in self.client.kv.scan(KEYS.turns):  # spares the wait for its lease
                self.client.kv.delete(turn.key)
        if fatal_state != State.STAGING:
            with closing(open_in(self.shared, "db")) as db:
                rows = db.execute(ROWS).fetchall()
            pid = None if who == "old" else process.pid
            self.commits.append(Commit(pid, rows, clock.wall_time_ns() // 1000))

    def who(self):
        return self.random.choice("a a b b old".split())

    def text(self, length):
        return f"printf('%.*c', {length}, 'x') || {self.random.getrandbits(60)}"

    def small_commit(self):
        key, length = self.random.randrange(12), self.random.choice([10, 3000, 20_000])
        erase = f"DELETE FROM t WHERE k > {self.random.randrange(24)}"
        self.write(self.who(), f"{erase}; REPLACE INTO t VALUES ({key}, {self.text(length)})")

    def large_commit(self, fatal_state=None):
        sql = f"REPLACE INTO t VALUES ({self.random.randrange(12)}, {self.text(600_000)})"
        self.write(self.who(), sql, fatal_state)

    def kill_before_commit(self):
        self.large_commit(State.STAGING)

    def kill_after_commit(self):
        self.large_commit(State.OVERLAY)

    def kill_leader(self):
        [killed] = self.cluster.kill("leader")
        self.small_commit()
        self.cluster.restart(killed)

    def drop_with_0_13(self):
        lines = ["sqlite list --json", "sqlite export db old.db --yes", "sqlite drop db --yes"]
        commands = [[*line.split(), "--timeout", "60s"] for line in lines]
        done = run_in_turn(self.old_source, commands, self.directory, self.environ)
        assert [one.returncode for one in done] == [0, 0, 0], done
        assert [one["name"] for one in json.loads(done[0].stdout)["databases"]] == ["db"]
        assert rows_in(self.directory / "old.db") == self.commits[-1].rows
        assert self.client.kv.count(KEYS.prefix) == 0
        self.commits[-1] = self.commits[-1]._replace(is_dropped=True)
        self.check(len(self.commits) - 1, clock.wall_time_ns() // 1000)
        self.write(self.who(), TABLE)

    def compact(self):
        """Keep the newest state, and what follows."""
        self.check_all(self.compacted)
        self.client.kv.compact(self.client.kv.put("other", "").revision)
        self.compacted = len(self.commits) - 1

    def check_all(self, start):
        for number in range(start, len(self.commits)):
            self.check(number, self.commits[number].seen_us)

    def check(self, number, time_us):
        """Export the state after a commit."""
        last, following = [*self.commits, None][number : number + 2]
        path = self.directory / "out.db"
        words = ["sqlite", "export", "db", str(path), "--before", format_time(time_us), "--json"]
        done = run_in_process([*words, "--timeout", "60s"], self.environ)
        reason = None
        if number < self.compacted:
            reason = "before the oldest" if self.commits[self.compacted].pid else "no stamp"
        elif not last.pid or (following and not following.pid):
            reason = "no stamp"
        self.outcomes.add(reason or "exact")
        if reason:
            assert (done.returncode, path.exists()) == (4, False), done
            assert reason in done.stderr.decode()
            return
        assert done.returncode == 0, done
        assert rows_in(path) == last.rows
        path.unlink()
        said = json.loads(done.stdout)
        assert said["dropped"] == last.is_dropped
        assert said["last_commit"]["writer"].startswith(f"pid {last.pid} on ")
        if following:
            assert said["next_commit"]["writer"].startswith(f"pid {following.pid} on ")
            sent_us = datetime.fromisoformat(said["next_commit"]["time"]).timestamp() * 10**6
            assert last.seen_us < sent_us < following.seen_us
        else:
            assert said["next_commit"] is None


def rows_in(path):
    with closing(sqlite3.connect(path)) as db:
        assert db.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
        return db.execute(ROWS).fetchall()


def test_each_moment_is_exported_as_a_reader_saw_it_or_refused_for_its_reason(tmp_path):
    old_source = unpack(release("0.13.0"), tmp_path / "source")
    with (
        home() as place,
        zraft.start(nodes=3, environ=place.environ) as cluster,
        ExitStack() as stack,
    ):
        story = Story(stack, place, cluster, old_source)
        story.write("old", TABLE)
        steps = [story.small_commit] * 30 + [story.large_commit] * 5
        steps += [story.kill_before_commit, story.kill_after_commit] * 2
        steps += [story.kill_leader, story.drop_with_0_13, story.compact]
        story.random.shuffle(steps)
        for step in steps:
            step()
        story.check_all(0)
        story.write("a", "INSERT INTO t VALUES (99, 'last')")
        story.compact()
        story.check_all(len(story.commits) - 2)
        assert story.outcomes == {"exact", "no stamp", "before the oldest"}
