"""What a follower leaves behind when it gives up a full backup."""

import os
import subprocess
import sys

import pytest

from tests.cluster.harness import STEADY, live_cluster

pytestmark = [pytest.mark.cluster, pytest.mark.thorough, pytest.mark.local_paths]

STOP_IN_SECOND_BACKUP = """
import os, runpy, signal, threading
from zraft.cluster.backup.continuous import full_backup

def stall(*_):
    os.kill(os.getpid(), signal.SIGTERM)
    threading.Event().wait()

def first(*arguments, followed=full_backup.followed):
    full_backup.followed = stall
    return followed(*arguments)

full_backup.followed, full_backup.ABANDON_S = first, 0
runpy.run_module("zraft", run_name="__main__")
"""


def test_sigterm_during_a_full_backup_leaves_no_data_in_tmpdir(borrow, tmp_path):
    (dest := tmp_path / "copy").mkdir()
    (temporary := tmp_path / "tmp").mkdir()
    with borrow(live_cluster, 1, settings=STEADY) as live:
        words = "backup", "follow", dest, "--every", "50ms", "--full-every", "1s"
        subprocess.run(
            [sys.executable, "-c", STOP_IN_SECOND_BACKUP, *words, "-C", live.cluster.name],
            env={**os.environ, **live.environ, "TMPDIR": str(temporary)},
            check=True,
            timeout=120,
        )
    assert [*temporary.iterdir()] == []
