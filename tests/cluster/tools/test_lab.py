"""Lessons on real processes: each holds, and nothing is left of its cluster."""

import contextlib
import os
import signal
import subprocess
import sys
from functools import partial
from pathlib import Path

import pytest

from tests.cluster.harness import wait_until
from tests.cluster.supervised import home, living
from zraft.cluster.lifecycle.listing import list_clusters
from zraft.lab.figure_16 import measure
from zraft.lab.lesson import load, names, parse
from zraft.lab.real_world import RealWorld
from zraft.lab.runner import LessonRun

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

LESSONS = [name for name in names() if name != "figure-16"]  # that one crashes leaders for minutes
ONE_WRITE = """
lesson one-write
title  One write
   zh  一次写入
about  Nothing
paper  §5.3
page   rpcs
nodes  3
let    boss = leader
let    a = follower 1
let    b = follower 2
do     kv put color red
expect everywhere color = red
do     kv put color blue
expect event rpc.sent where node == "$boss" and peer == "$a" and count > 0
then   event commit.advanced where node == "$boss"
expect event rpc.sent where node == "$boss" and peer == "$b" and count > 0
then   event commit.advanced where node == "$boss"
"""
KILLED_IN_A_LESSON = """
import signal
from zraft.cluster.connect.supervisors.record import find_supervisor
from zraft.lab.real_world import RealWorld
from zraft.lab.world import Setup

world = RealWorld(Setup(nodes=3))
world.act("pause", ["n1"], None)
print(find_supervisor(world.cluster.directory).pid)
print(*(row.pid for row in world.cluster.table().values()), flush=True)
signal.raise_signal(signal.SIGKILL)
"""


@pytest.fixture
def environ(tmp_path: Path) -> dict[str, str]:
    """Return an environment whose clusters nobody else has."""
    for name in ("h", "r"):
        (tmp_path / name).mkdir(mode=0o700)
    own = {"ZRAFT_HOME": str(tmp_path / "h"), "XDG_RUNTIME_DIR": str(tmp_path / "r")}
    return {**os.environ, **own}


@pytest.mark.thorough
@pytest.mark.parametrize("name", LESSONS)
def test_lesson_holds_on_processes(name: str, environ: dict[str, str]) -> None:
    """The same file as on the core."""
    real = partial(RealWorld, environ=environ)
    with contextlib.closing(iter(LessonRun(load(name), real))) as performance:
        for played in performance:
            assert played.ok, f"{played.step.location}: {played.text}"
    assert list_clusters(environ) == []


@pytest.mark.thorough
@pytest.mark.portable
def test_an_occasional_write_goes_to_all_before_its_commit(environ: dict[str, str]) -> None:
    """The lessons and the dashboard show the paper's algorithm, although a leader is thrifty."""
    run = LessonRun(parse(ONE_WRITE, "one-write"), partial(RealWorld, environ=environ))
    assert [played.text for played in run if not played.ok] == []


@pytest.mark.thorough
def test_figure_16_is_measured_on_processes(environ: dict[str, str]) -> None:
    """By the function that the lesson uses on the core."""
    *_, curve = measure(partial(RealWorld, environ=environ), 150, 300, hint=False, trials=2)
    assert len(curve.times_ms) == 2
    assert curve.times_ms[0] > 50, "somebody noticed the crash without a timeout"


@pytest.mark.thorough
@pytest.mark.portable
def test_the_cluster_ends_with_a_lesson_that_is_killed() -> None:
    """After kill -9 no process is left, not even a paused one, and the data is deleted."""
    with home() as place:
        words = [sys.executable, "-c", KILLED_IN_A_LESSON]
        done = subprocess.run(words, env=place.environ, capture_output=True, check=False)
        assert done.returncode == -signal.SIGKILL, done.stderr
        pids = [int(word) for word in done.stdout.split()]
        assert len(pids) == 4
        wait_until("nothing runs", lambda: not any(map(living, pids)) or None, timeout_ms=20_000)
        assert list_clusters(place.environ) == []
