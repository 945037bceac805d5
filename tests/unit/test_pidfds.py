"""Pidfds, with Python's own calls and without them, as on conda-forge's builds."""

import os
import select
import signal
import subprocess

import pytest

from zraft.procfs import open_pidfd, signal_pidfd


@pytest.fixture(params=["as built", "without the calls"])
def build(request, monkeypatch):
    if request.param == "without the calls":
        monkeypatch.delattr(os, "pidfd_open", raising=False)
        monkeypatch.delattr(signal, "pidfd_send_signal", raising=False)


@pytest.mark.usefixtures("build")
def test_a_pidfd_signals_its_process_and_tells_of_its_end():
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as child:
        pidfd = open_pidfd(child.pid)
        ended = select.poll()
        ended.register(pidfd, select.POLLIN)
        assert not os.get_inheritable(pidfd)
        assert not ended.poll(0)
        signal_pidfd(pidfd, signal.SIGTERM)
        assert ended.poll(30_000)
    assert child.returncode == -signal.SIGTERM
    with pytest.raises(ProcessLookupError):
        signal_pidfd(pidfd, 0)
    os.close(pidfd)
    with pytest.raises(ProcessLookupError):
        open_pidfd(child.pid)
