"""`zraft doctor` does not take data for lost because this user may not read it."""

import os
import subprocess
import sys
from contextlib import contextmanager

import pytest

from tests.support.data_directories import append, make_cluster, noop

pytestmark = pytest.mark.slow

# Root reads everything, unless it gives that right up.
AS_A_USER = (
    ["setpriv", "--bounding-set=-dac_override,-dac_read_search"] if os.geteuid() == 0 else []
)


@pytest.fixture
def directory(tmp_path, monkeypatch):
    """That of a stopped cluster with three whole nodes."""
    monkeypatch.setenv("XDG_RUNTIME_DIR", str(tmp_path))
    monkeypatch.setenv("ZRAFT_HOME", str(tmp_path / "state"))
    cluster = make_cluster(tmp_path / "state", run=tmp_path)
    for name in ("n1", "n2", "n3"):
        with cluster.log(name) as wal:
            append(wal, 1, 1, [noop(1)])
    return cluster.place.directory


@contextmanager
def denied(*paths):
    modes = {path: path.stat().st_mode for path in paths}
    for path in paths:
        path.chmod(0)
    try:
        yield
    finally:
        for path, mode in modes.items():
            path.chmod(mode)


def doctor(*arguments, expect):
    words = [*AS_A_USER, sys.executable, "-m", "zraft", "doctor", *arguments]
    done = subprocess.run(words, capture_output=True, text=True, check=False)
    assert done.returncode == expect, done
    return done.stdout + done.stderr


def test_the_advice_is_about_the_owner_and_not_a_replacement(directory):
    with denied(directory / "n1", directory / "n2/member.json", directory / "n3/wal"):
        said = doctor(expect=8)
    assert said.count("Permission denied → check the owner") == 3
    assert "replace" not in said
    assert "majority" not in said


@pytest.mark.parametrize("names", [["n1"], ["n1", "n2", "n3"]], ids=["one", "all"])
def test_a_member_is_not_left_out_of_a_comparison(directory, names):
    with denied(*(directory / name for name in names)):
        said = doctor(directory, expect=74)
    assert f"cannot read {directory / 'n1'}" in said
    assert "check who owns" in said


def test_tables_are_not_called_whole_unread_and_other_directories_do_not_matter(directory):
    state, tables = directory / "n1/state", directory / "n2/state/Orders/tables.sqlite"
    for path in (state, tables.parent, directory / "lost+found"):
        path.mkdir(parents=True)
    tables.touch()
    with denied(state, tables, directory / "lost+found"):
        said = doctor(directory, expect=0)
    for path in (state, tables):
        assert f"were not checked: cannot read {path} → check who owns" in said
