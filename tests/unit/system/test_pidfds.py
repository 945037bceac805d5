"""Pidfds, with Python's own calls and without them, as on conda-forge's builds."""

import os
import re
import select
import signal
import subprocess
from pathlib import Path

import pytest

from zraft.system.procfs import open_pidfd, signal_pidfd

pytestmark = pytest.mark.needs("linux")

ROOT = Path(__file__).parents[3]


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


@pytest.mark.slow
def test_no_other_module_uses_the_calls_that_some_builds_lack():
    call = re.compile(r"\bos\.(pidfd_open|P_PIDFD)\b|\bsignal\.pidfd_send_signal\b")
    files = [path for top in ("zraft", "supervisor") for path in (ROOT / top).rglob("*.py")]
    assert [path.name for path in files if call.search(path.read_text())] == ["procfs.py"]
