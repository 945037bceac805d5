"""Runs the command line in the test's own process, which saves a start of Python for each call.

A command then follows the step before it at once, so a test has to wait for what it relies on.
A process of its own is still needed for signals, terminals, imports, a child that writes to the
streams, a user's class, and another version of zraft.
"""

import gc
import io
import json
import os
import subprocess
import sys
from typing import NamedTuple

import pytest

from zraft.cli.main import main


def call_as_process(function, environ, *, stdin=b"", cwd=None):
    """Call a function with the environment, the directory and the streams of a process.

    Return what `subprocess.run` would, with the function's result as the exit code.
    """
    streams = {
        name: io.TextIOWrapper(io.BytesIO(content), encoding="utf-8", write_through=True)
        for name, content in (("stdin", stdin), ("stdout", b""), ("stderr", b""))
    }
    with pytest.MonkeyPatch.context() as patch:
        for name in os.environ.keys() - environ.keys():
            patch.delenv(name)
        for name, value in environ.items() - os.environ.items():
            patch.setenv(name, value)
        for name, stream in streams.items():
            patch.setattr(sys, name, stream)
        if cwd is not None:
            patch.chdir(cwd)
        code = function()
    gc.collect(1)  # a command leaves it to its exit to close the connections of a `Cluster`
    stdout, stderr = (streams[name].buffer.getvalue() for name in ("stdout", "stderr"))
    return subprocess.CompletedProcess(function, code, stdout, stderr)


def run_in_process(arguments, environ, *, stdin=b"", cwd=None):
    """Run `zraft` with these arguments, and return what `subprocess.run` would."""
    return call_as_process(lambda: main(arguments), environ, stdin=stdin, cwd=cwd)


class Done(NamedTuple):
    """What a command printed."""

    stdout: bytes
    stderr: str

    @property
    def json(self):
        return json.loads(self.stdout)


class InProcess:
    """`zraft`, for a test's cluster. It needs the fixtures `monkeypatch` and `capsysbinary`."""

    def __init__(self, live, monkeypatch, capture):
        self._monkeypatch = monkeypatch
        self._capture = capture
        for name, value in {**live.environ, "ZRAFT_CLUSTER": live.cluster.name}.items():
            monkeypatch.setenv(name, value)

    def __call__(self, *arguments, stdin=b"", expect=0):
        self._monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(stdin)))
        code = main([str(argument) for argument in arguments])
        stdout, stderr = self._capture.readouterr()
        assert code == expect, f"{arguments}: {stderr.decode()}"
        return Done(stdout, stderr.decode())
