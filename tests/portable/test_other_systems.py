"""The stand-in for macOS hides Linux, syncs there are full, and Windows is told about WSL."""

import errno
import os
import subprocess
import sys
from types import SimpleNamespace

import pytest

from tests.portable import environment
from zraft.system import files

HIDDEN = """
import os, psutil
from zraft.system import IS_LINUX, files, procfs
assert not IS_LINUX and files.fdatasync is files._full_sync
assert hasattr(os, "fdatasync") and not hasattr(files.os, "fdatasync")
assert psutil.Process().cmdline() and not procfs.read_command(os.getpid())
procfs.open_pidfd(os.getpid())
"""
WINDOWS = """
import asyncio, signal, sys, typer, zmq
sys.platform = "win32"
sys.modules["fcntl"] = sys.modules["resource"] = None
del signal.SIGHUP
import zraft.cli.main
"""


def run(python, program, environ):
    words = [python, "-c", program]
    return subprocess.run(words, env=environ, capture_output=True, text=True, check=False)


@pytest.mark.slow
@pytest.mark.needs("linux")
def test_linux_is_hidden_from_zraft_alone_even_without_variables(tmp_path):
    done = run(environment.make(tmp_path), HIDDEN, {})
    assert done.stderr.endswith("syscall exists only on Linux\n"), done.stderr


@pytest.mark.slow
@pytest.mark.parametrize(
    ("call", "code"), [("sys.exit(zraft.cli.main.main(['cluster', 'up']))", 78), ("zraft.start", 1)]
)
def test_windows_is_pointed_to_wsl(call, code, tmp_path):
    done = run(sys.executable, WINDOWS + call, {**os.environ, "ZRAFT_HOME": str(tmp_path)})
    assert done.returncode == code, done.stderr
    assert "only in WSL" in done.stderr


@pytest.mark.parametrize(
    ("code", "expected"),
    [(0, ["full"]), (errno.ENOTSUP, ["full", "plain"]), (errno.EIO, ["full", "failed"])],
)
def test_only_an_unsupported_full_sync_is_replaced_by_a_plain_one(code, expected, monkeypatch):
    steps = []

    def fcntl(_fd, command):
        steps.append(command)
        if code:
            raise OSError(code, os.strerror(code))

    fake = SimpleNamespace(F_FULLFSYNC="full", fcntl=fcntl)
    monkeypatch.setitem(sys.modules, "fcntl", fake)
    monkeypatch.setattr(os, "fsync", lambda _: steps.append("plain"))
    try:
        files._full_sync(0)
    except OSError:
        steps.append("failed")
    assert steps == expected
