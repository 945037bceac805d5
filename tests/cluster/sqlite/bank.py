"""Runs the programs of `transfers.py` as processes, and judges what they were told."""

import os
import shlex
import subprocess
import sys
from collections import Counter
from contextlib import ExitStack, contextmanager

from tests.cluster.harness import wait_until
from tests.cluster.sqlite import transfers
from tests.cluster.sqlite.transfers import Notes

SEED = int(os.environ.get("ZRAFT_TEST_SEED", "1"))
PATIENCE_S = 150


class ThisHost:
    """Runs commands as a `Host` of tests/hosts does."""

    def __init__(self, environ):
        self._environ = environ

    @contextmanager
    def running(self, line, **options):
        # Linux shares the CPU among sessions, and each node has its own.
        options |= {"env": self._environ, "start_new_session": True}
        with subprocess.Popen(shlex.split(line), **options) as process:
            try:
                yield process
            finally:
                process.kill()


class Bank:
    """A new database, and the processes that use it. They end with the `with` block."""

    def __init__(self, directory, host):
        self.notes = Notes(directory / "notes")
        self.notes.path.touch()
        self._host = host
        self._stack = ExitStack()
        self._started = 0
        self._working = {}

    def __enter__(self):
        self._run("founder")
        return self

    def __exit__(self, kind, *_):
        self._stack.close()
        if kind is not None:
            sys.stderr.write(f"=== the last notes, with ZRAFT_TEST_SEED={SEED}\n")
            sys.stderr.writelines(self.notes.path.read_text().splitlines(keepends=True)[-30:])

    def start(self, role, *, on=None, python=(sys.executable, "-P")):
        """Start a program, such as "reader" or "victim SIGKILL 3"; return its name and process."""
        self._started += 1
        name = f"{SEED}.{self._started}"
        line = f"{shlex.join(python)} {transfers.__file__} {self.notes.path} {name} {role}"
        running = (on or self._host).running(line, stdin=subprocess.PIPE)
        self._working[name] = self._stack.enter_context(running)
        return name, self._working[name]

    def open(self, tellers=3):
        """Start tellers and a reader, and wait until all work."""
        for role in ["teller"] * tellers + ["reader"]:
            self.start(role)
        self.work()

    def write_off(self, name):
        """Expect nothing more of a program that was killed."""
        self._working.pop(name).wait(PATIENCE_S)

    def _run(self, role):
        name, process = self.start(role)
        self.write_off(name)
        assert process.returncode == 0, f"the {role} has failed"

    def wait_until(self, what, look):
        """Wait until `look` returns something true. No program may fail meanwhile."""

        def look_at_all():
            for name, process in self._working.items():
                assert process.poll() is None, f"{name} has failed"
            return look() or None

        return wait_until(what, look_at_all, timeout_ms=1000 * PATIENCE_S)

    def wait_for_commits(self, count):
        """Wait until so many more commits were acknowledged."""
        enough = len(self.tokens("stored")) + count
        self.wait_until(f"{count} more commits", lambda: len(self.tokens("stored")) >= enough)

    def work(self, commits=10):
        """Wait for more commits, a large one among them, and for a success of each program."""
        before = len(self.notes.of("stored", "read"))

        def is_done():
            new = self.notes.of("stored", "read")[before:]
            sizes = [note["is_large"] for note in new if note["kind"] == "stored"]
            succeeded = {note["by"] for note in new}
            return len(sizes) >= commits and any(sizes) and succeeded >= self._working.keys()

        self.wait_until(f"{commits} more commits", is_done)

    def tokens(self, kind):
        """Return the transfers that have a note of this kind so far."""
        return {note["token"] for note in self.notes.of(kind)}

    def errors(self):
        """Return how often each error was raised, by its code and its text."""
        return Counter((note["code"], note["text"]) for note in self.notes.of("error"))

    def error_codes(self):
        return {code for code, _ in self.errors()}

    def close(self):
        """Let all programs end, check the database, and return the transfers that it has."""
        for process in self._working.values():
            process.stdin.close()
        for name, process in self._working.items():
            assert process.wait(PATIENCE_S) == 0, f"{name} has failed"
        self._working.clear()
        self._run("auditor")
        found = set(self.notes.of("audit")[-1]["tokens"])
        assert found & self.tokens("not stored") == set(), "a commit that failed took effect"
        return found

    def check(self):
        """Close the bank. It must have every commit that was acknowledged."""
        found = self.close()
        assert self.tokens("stored") - found == set(), "acknowledged commits are lost"
