"""Runs the command line in the test's own process, which saves a start of Python for each call."""

from __future__ import annotations

import io
import json
import sys
from typing import NamedTuple

from zraft.cli.main import main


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
