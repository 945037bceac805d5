"""A user's project with the database `Shop`, whose module does what a test wants at its import."""

import json
import shlex
import subprocess
import sys
from pathlib import Path

import zraft

SOURCE = """\
{prelude}
import sys
import zraft

FEE = {fee}


class Shop(zraft.Database):
    schema = {{1: "CREATE TABLE sales (fee INT)"}}

    @zraft.command
    def sell(self) -> int:
        self.db.execute("INSERT INTO sales VALUES (?)", (FEE,))
        return FEE

    @zraft.query
    def fees(self) -> list[int]:
        return [fee for (fee,) in self.db.execute("SELECT fee FROM sales ORDER BY rowid")]

    @zraft.query
    def long_report(self) -> str:
        numbers = "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 2000000)"
        self.db.execute(numbers + " SELECT sum(i) FROM n").fetchall()
        return sys.modules["__main__"].__package__
{ending}"""
STEADY = {"ZRAFT_TIMING_ELECTION_MIN_MS": "1000", "ZRAFT_TIMING_ELECTION_MAX_MS": "2000"}
WORKER = "zraft.node.worker"
WAIT_S = 300


class Shop(zraft.Replicated):
    """What a client needs to know of that class."""

    @zraft.command
    def sell(self) -> int: ...

    @zraft.query
    def fees(self) -> list[int]: ...

    @zraft.query
    def long_report(self) -> str:
        """Return the kind of process that has run it."""


def source(prelude="", fee=1, ending=""):
    return SOURCE.format(prelude=prelude, fee=fee, ending=ending)


class ShopProject:
    """A directory, and the commands that its user types there."""

    def __init__(self, place, python=sys.executable):
        self.place = place
        self.python = python
        self.directory = place.base / "project"
        self.directory.mkdir()
        self.environ = place.environ | STEADY | {"ZRAFT_CLUSTER": "t"}

    def write(self, name, text):
        path = Path(self.directory, name)
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)

    def run(self, line, *, exits=0, **variables):
        """Return all that a command prints. As for `zraft`, the directory is not on its path."""
        done = subprocess.run(
            [self.python, "-P", "-m", "zraft", *shlex.split(line)],
            env=self.environ | variables,
            cwd=self.directory,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=WAIT_S,
            check=False,
        )
        assert done.returncode == exits, f"{line}\n{done.stdout}{done.stderr}"
        return done.stdout + done.stderr

    def json(self, line):
        return json.JSONDecoder().raw_decode(self.run(f"{line} --json"))[0]

    def call(self, method):
        with zraft.Client("t", environ=self.environ, timeout=60, once=True) as client:
            return getattr(client.proxy(Shop), method)()
