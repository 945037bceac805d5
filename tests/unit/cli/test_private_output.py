"""A file to which the shell redirects stored data or a secret becomes private."""

import os
import stat
import sys

import pytest

from tests.cluster.in_process import call_as_process
from zraft.cli.main import main
from zraft.cli.stdout import make_file_private


def mode_after(line, tmp_path):
    """Run a command into a file that all may read. It needs no cluster: the mode changes first."""
    path = tmp_path / "out"

    def redirected():
        with path.open("w") as sys.stdout:
            path.chmod(0o644)
            return main(line.split())

    done = call_as_process(redirected, {"ZRAFT_HOME": str(tmp_path / "home")})
    assert done.returncode != 2, done.stderr
    return stat.S_IMODE(path.stat().st_mode)


@pytest.mark.slow
@pytest.mark.parametrize(
    "line",
    [
        *(
            "kv get a",
            "kv scan",
            "kv export",
            "kv ls",
            "kv watch a",
            "kv incr a",
            "lease show 1",
            "lease list",
        ),
        *("call Cart.total", "sql Shop", "sqlite shell shop", "queue show mail", "logs tail"),
        *("node inspect n1", "snapshot show n1"),
        "dashboard export - --from 1 --time 1s --values",
    ],
)
def test_stored_data_is_private(tmp_path, line):
    assert mode_after(line, tmp_path) == 0o600


@pytest.mark.parametrize(("line", "mode"), [("backup save -", 0o600), ("backup save b", 0o644)])
def test_only_a_streamed_backup_is_private(tmp_path, monkeypatch, line, mode):
    monkeypatch.setattr("zraft.cluster.connect.view.ClusterView.open", lambda *_: None)
    assert mode_after(line, tmp_path) == mode


@pytest.mark.parametrize("line", ["version", "kv put a 1", "cluster status"])
def test_other_output_keeps_its_mode(tmp_path, line):
    assert mode_after(line, tmp_path) == 0o644


def test_a_pipe_keeps_its_mode(tmp_path):
    os.mkfifo(path := tmp_path / "pipe")
    path.chmod(0o666)
    with open(os.open(path, os.O_RDWR), "wb") as pipe:
        make_file_private(pipe)
    assert stat.S_IMODE(path.stat().st_mode) == 0o666
