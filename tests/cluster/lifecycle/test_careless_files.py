"""A user deletes, copies, moves and restores the directories of two clusters between commands.

ZRAFT_TEST_SEEDS=0:20 plays more sequences.
"""

import os
import random
import re
import shlex
import shutil
from dataclasses import dataclass

import pytest

from tests.cluster.in_process import run_in_process
from tests.cluster.supervised import copy_files, delete, home, living
from zraft.cluster.connect.supervisors.ownership import find_owner

pytestmark = [pytest.mark.cluster, pytest.mark.thorough, pytest.mark.needs("linux")]

NAMES = ("a", "b")
SEEDS = range(*map(int, os.environ.get("ZRAFT_TEST_SEEDS", "0:3").split(":")))
STEPS = 30


@dataclass
class Directory:
    """What the user expects of one, wherever it is."""

    value: str
    pid: int = 0  # of its node, while that runs


class User:
    def __init__(self, place):
        self.place = place
        self.directories = {}
        self.left_over = []  # the pids of nodes whose directory was deleted
        self.saved = None
        self.writes = 0

    def run(self, line):
        done = run_in_process([*shlex.split(line), "--timeout", "60s"], self.place.environ)
        return done.returncode, done.stdout.decode().strip(), done.stderr.decode()

    def succeed(self, line):
        """Run a command. If it is refused, its advice must help."""
        code, _, error = self.run(line)
        if code:
            advice = re.search(r"try: +zraft (-C (\w) cluster down --here)", error)
            assert advice, error
            self.down(advice[2], advice[1])
            code, _, error = self.run(line)
        assert code == 0, error

    def up(self, name):
        self.succeed(f"cluster up -n 1 -C {name}")
        directory = self.directories.setdefault(name, Directory(""))
        directory.pid = directory.pid or find_owner(self.place.state / name / "n1").pid
        assert self.run(f"kv get key -C {name}")[1] == directory.value
        self.put(name)

    def put(self, name):
        self.writes += 1
        code, _, error = self.run(f"kv put key {self.writes} -C {name}")
        if self.runs(name):
            assert code == 0, error
            self.directories[name].value = str(self.writes)
        else:  # nothing proves a copy whose original was deleted
            assert code == 3 or self.left_over, error

    def restart(self, name):
        if self.runs(name):
            self.succeed(f"cluster restart -C {name}")
            self.directories[name].pid = find_owner(self.place.state / name / "n1").pid

    def down(self, name, line=None):
        code, _, error = self.run(line or f"cluster down -C {name}")
        assert code == 0 or (code == 3 and name not in self.directories), error
        self.left_over = [*filter(living, self.left_over)]
        if name in self.directories:
            assert not living(self.directories[name].pid)
            self.directories[name].pid = 0

    def purge(self, name):
        if name in self.directories:
            self.succeed(f"cluster down --purge --yes -C {name}")
            assert not living(self.directories.pop(name).pid)
            self.left_over = [*filter(living, self.left_over)]

    def delete(self, name):
        if self.runs(name):
            self.left_over.append(self.directories[name].pid)
        self.directories.pop(name, None)
        delete(self.place.state / name)

    def copy(self, name):
        if name in self.directories:
            other = self.clear_other(name)
            copy_files(self.place.state / name, self.place.state / other)
            self.directories[other] = Directory(self.directories[name].value)

    def move(self, name):
        if name in self.directories:
            other = self.clear_other(name)
            (self.place.state / name).rename(self.place.state / other)
            self.directories[other] = self.directories.pop(name)

    def save(self, name):
        if name in self.directories:
            delete(self.place.base / "saved")
            copy_files(self.place.state / name, self.place.base / "saved")
            self.saved = self.directories[name].value

    def restore(self, name):
        if self.saved is not None:
            self.delete(name)
            shutil.copytree(self.place.base / "saved", self.place.state / name)
            self.directories[name] = Directory(self.saved)

    def clear_other(self, name):
        (other,) = {*NAMES} - {name}
        self.delete(other)
        return other

    def runs(self, name):
        return name in self.directories and self.directories[name].pid != 0

    def check(self):
        assert all(map(living, self.left_over)), "only `down` ends them"
        for name in filter(self.runs, NAMES):
            assert living(self.directories[name].pid)
            assert self.run(f"kv get key -C {name}")[1] == self.directories[name].value


@pytest.mark.parametrize("seed", SEEDS)
def test_no_command_changes_a_cluster_that_it_does_not_name(seed):
    draws = random.Random(seed)
    verbs = "up up up put put restart down purge delete copy copy move move save restore".split()
    steps = [("up", "a"), ("save", "a"), ("up", "b")]
    steps += [(draws.choice(verbs), draws.choice(NAMES)) for _ in range(STEPS)]
    steps += [(verb, name) for verb in ("up", "down") for name in NAMES]
    with home() as place:  # it checks that no process and no socket remains
        user = User(place)
        for verb, name in steps:
            print(verb, name)  # noqa: T201
            getattr(user, verb)(name)
            user.check()
