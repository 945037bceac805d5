"""Three servers of dqlite, PostgreSQL or another zraft, or a file. Each yields an address."""

import os
import shutil
import socket
import sqlite3
import subprocess
import tempfile
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from pathlib import Path

from tests.cluster.harness import wait_until


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as probe:
        return probe.getsockname()[1]


@contextmanager
def release(python):
    run = partial(subprocess.run, check=True, stdout=subprocess.DEVNULL)
    cluster = python, "-P", "-m", "zraft", "-C", "other", "cluster"
    try:
        run([*cluster, "up", "-n", "3", "--transport", "tcp", "--http", "off"])
        yield "other"
    finally:
        run([*cluster, "down", "--purge", "--yes"])


@contextmanager
def file(place):
    """In WAL mode, as a site would have it. Each commit is synced."""
    path = place.make("file") / "bench.db"
    with closing(sqlite3.connect(path)) as db:
        db.execute("PRAGMA journal_mode = WAL")
        yield str(path)


@contextmanager
def dqlite(place):
    addresses = [f"127.0.0.1:{free_port()}" for _ in range(3)]
    directory = place.make("dqlite")

    def wait_for(count, word):
        ask = ["dqlite", "-s", addresses[0], "demo", ".cluster"]

        def look():
            members = subprocess.run(ask, capture_output=True, check=False).stdout
            return members.count(word) >= count or None

        wait_until("dqlite has its members", look, timeout_ms=60_000)

    with ExitStack() as stack:
        for count, address in enumerate(addresses, 1):
            command = ["dqlite-demo", "-a", f"127.0.0.1:{free_port()}", "-d", address]
            join = ["--join", addresses[0]] if count > 1 else []
            node = stack.enter_context(subprocess.Popen([*command, "-D", directory, *join]))
            stack.callback(node.kill)
            wait_for(count, b"127.0.0.1")
        wait_for(3, b"voter")
        yield addresses[0]


def postgres_programs():
    return max(Path("/usr/lib/postgresql").glob("*/bin"), key=lambda path: int(path.parent.name))


@contextmanager
def postgres(place):
    """A primary and two standbys, of which one must confirm each commit."""
    with ExitStack() as stack:
        # Beside the place and not in it, because PostgreSQL refuses to run as root.
        home = stack.enter_context(tempfile.TemporaryDirectory(dir=place.data.parent))
        user = "nobody" if os.getuid() == 0 else None
        if user:
            shutil.chown(home, user)

        def run(program, *arguments):
            command = [postgres_programs() / program, *map(str, arguments)]
            subprocess.run(command, check=True, stdout=subprocess.DEVNULL, cwd=home, user=user)

        def start(name, port, more=""):
            options = f"-p {port} -k '' -h 127.0.0.1 {more}"
            run("pg_ctl", "-D", name, "-l", f"{name}.log", "-o", options, "start")
            stack.callback(run, "pg_ctl", "-D", name, "-m", "immediate", "stop")

        port = free_port()
        run("initdb", "-D", "primary", "-U", "bench", "-A", "trust", "-E", "UTF8")
        start("primary", port, "-c synchronous_standby_names='ANY 1 (*)'")
        for name in "ab":
            source = "-h", "127.0.0.1", "-p", port, "-U", "bench"
            run("pg_basebackup", "-D", name, "-R", "-c", "fast", *source)
            start(name, free_port())
        yield f"host=127.0.0.1 port={port} user=bench dbname=postgres"
