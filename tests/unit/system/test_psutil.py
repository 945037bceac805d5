"""What psutil does on macOS, or from version 8 on. Patches imitate both."""

import os
import subprocess
from contextlib import ExitStack

import psutil
import pytest

from zraft.system import portable, reaper


def raising(error):
    def method(_process):
        raise error

    return method


def test_the_start_of_a_process_does_not_depend_on_its_hash(monkeypatch):
    """It stays what 0.6.0 has recorded for the nodes that it started."""
    pid, started = psutil.Process()._ident
    monkeypatch.setattr(psutil.Process, "__hash__", lambda process: process.pid)
    assert started
    assert portable.read_stat(pid).start_ticks == hash((pid, started)) % 2**53


@pytest.mark.parametrize("error", [SystemError(), OSError(0, ""), psutil.AccessDenied()])
def test_a_hidden_command_line_is_no_error(monkeypatch, error):
    for method in ("cmdline", "name"):
        monkeypatch.setattr(psutil.Process, method, raising(error))
    assert (portable.read_command(os.getpid()), portable.read_name(os.getpid())) == ([], "?")


@pytest.mark.parametrize("environ", [lambda _: {}, raising(SystemError())])
@pytest.mark.parametrize("group", [0, None], ids=["its own group", "at a terminal"])
def test_the_reaper_finds_an_orphan_with_a_hidden_environment(monkeypatch, environ, group):
    """And no other, such as this process, or its other child."""
    monkeypatch.setattr(psutil.Process, "environ", environ)
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    script = ["sh", "-c", "sleep 600 & echo $!; read line"]
    with ExitStack() as stack:
        stack.enter_context(subprocess.Popen(["cat"], **pipes))
        command = stack.enter_context(subprocess.Popen(script, process_group=group, **pipes))
        orphan = psutil.Process(int(command.stdout.readline()))
        stack.callback(command.communicate)  # waits for the orphan's end too: it has the pipe
        stack.callback(orphan.kill)
        family = reaper._Family("id", os.getsid(0))
        assert family.members() == []
        family.follow(command.pid)
        if group is None:
            family.look()
        command.kill()
        command.wait()
        assert family.members() == [orphan]
