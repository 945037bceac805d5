"""Writers of the last release and of this one share a database, through a rolling upgrade."""

import subprocess
from contextlib import ExitStack

import pytest

from tests.cluster.harness import wait_until
from tests.cluster.sqlite.bank import Bank, ThisHost
from tests.cluster.supervised import NAME, home
from tests.releases.programs import COMMAND, LAST, ROOT, python, unpack
from zraft import Client
from zraft.protocol.turns import LEADERS_LEASE

pytestmark = [pytest.mark.cluster, pytest.mark.thorough, pytest.mark.needs("history")]

WRITER = """
import sqlite3, sys, time, zraft.sqlite

db = zraft.sqlite.connect("bank", timeout=2, isolation_level=None)
for line in sys.stdin:
    began = time.monotonic()
    try:
        db.execute(line)
        print("ok", flush=True)
    except sqlite3.OperationalError as error:
        print(time.monotonic() - began >= 1.99, error, flush=True)
"""


def test_old_and_new_writers_lose_no_commit_and_keep_their_timeouts(tmp_path):
    programs = {"old": python(unpack(LAST, tmp_path)), "new": python(ROOT)}
    with home() as place, ExitStack() as stack:
        environ = place.environ | {"ZRAFT_CLUSTER": NAME}

        def run(version, *words):
            command = [*programs[version], "-c", COMMAND, "cluster", *words]
            subprocess.run(command, env=environ, stdout=subprocess.DEVNULL, check=True)

        run("old", "up", "--nodes", "3")
        client = stack.enter_context(Client(NAME, environ=environ, timeout=60))
        with Bank(place.base, ThisHost(environ)) as bank:
            for program in programs.values():
                for _ in range(2):
                    bank.start("teller", python=program)
            bank.work()
            run("new", "up")
            run("new", "restart", "--rolling")
            wait_until(
                "the leader keeps a queue",
                lambda: client.kv.lease(LEADERS_LEASE).facts,
                timeout_ms=60_000,
            )
            bank.work(50)
            run("new", "restart", "--rolling")
            bank.work()
            bank.check()
            assert not bank.errors()

        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True, "env": environ}
        old, new = (
            stack.enter_context(subprocess.Popen([*program, "-c", WRITER], **pipes))
            for program in programs.values()
        )
        for stuck, waiter in (old, new), (new, old):
            assert execute(stuck, "BEGIN IMMEDIATE") == "ok"
            assert execute(stuck, "CREATE TABLE lost (v)") == "ok"
            said, _, key = execute(waiter, "BEGIN IMMEDIATE").partition(" (")
            assert said.startswith(f"True database is locked: pid {stuck.pid} on ")
            client.kv.delete(key.rstrip(")"))
            assert execute(waiter, "UPDATE accounts SET padding = random() WHERE id = 0") == "ok"
            assert "has lost its turn" in execute(stuck, "COMMIT")
            execute(stuck, "ROLLBACK")


def execute(process, sql):
    print(sql, file=process.stdin, flush=True)
    return process.stdout.readline().strip()
