"""`zraft check run --break`: what it refuses, and which processes can get a bug."""

import os
import subprocess
import sys

import pytest

from zraft.cli.main import main
from zraft.testing.broken.runner import with_bug
from zraft.testing.broken.schedules import SCHEDULES
from zraft.testing.broken.stage import STEP_MS

BUG = "reply-before-sync"


@pytest.fixture
def refusal(tmp_path, capsys):
    """Return a function that gives the error of a `check run`, which must not have begun."""

    def refuse(*words):
        assert main(["check", "run", "--out", str(tmp_path / "runs"), *words]) == 2
        assert not (tmp_path / "runs").exists()
        return capsys.readouterr().err

    return refuse


@pytest.mark.parametrize(
    ("words", "advice"),
    [
        (["--break"], f"try: zraft check run --break {BUG}"),
        (["--break", "--control"], "needs the name of a bug"),
        (["--break", "quorum-of-by-one"], "try: zraft check run --break quorum-off-by-one"),
        (["--break", "token-goes-back"], "try: zraft sim run 1 --break token-goes-back"),
    ],
)
def test_a_missing_or_wrong_name_lists_the_bugs(refusal, words, advice):
    error = refusal(*words)
    assert advice in error
    assert all(f" {bug}  " in error for bug in SCHEDULES)


@pytest.mark.parametrize(
    "flags",
    [
        "--nemesis kill",
        "--time 20s",
        "--clients 2",
        "--seed 0",
        "--keys 1",
        "--nodes 5",
        "--workload txn",
        "--etcd",
        "--cluster default",
    ],
)
def test_options_of_a_random_run_and_existing_clusters_are_refused(refusal, flags):
    words = flags.split()
    assert f"--break cannot be combined with {words[0]}\n" in refusal("--break", BUG, *words)


def test_a_control_needs_a_bug(refusal):
    assert "--control needs --break" in refusal("--control")


PRINTS_ORIGIN = "from zraft.core import outbox; print(outbox.take.__module__)"


def start_like(program, directory, environ, code=PRINTS_ORIGIN):
    """Run Python with the arguments of a program."""
    arguments = [sys.executable, "-c", code, program, "--dir", str(directory)]
    return subprocess.run(arguments, env=environ, capture_output=True, text=True, check=False)


@pytest.mark.slow
def test_only_nodes_in_the_temporary_directory_get_the_bug(tmp_path):
    (base := tmp_path / "run").mkdir()
    environ = with_bug(BUG, base, os.environ)
    assert (
        start_like("zraft.node", base / "n1", environ).stdout
        == "zraft.testing.planted_bugs.catalog\n"
    )
    assert start_like("zraft.node", tmp_path / "run2/n1", environ).stdout == "zraft.core.outbox\n"
    assert start_like("zraft_supervisor", base / "n1", environ).stdout == "zraft.core.outbox\n"


@pytest.mark.slow
def test_a_node_with_a_bug_syncs_no_end_mark_for_a_stall_to_catch(tmp_path):
    code = "from zraft.node import end_mark; print(end_mark.SYNC_EVERY_MS)"
    done = start_like("zraft.node", tmp_path / "n1", with_bug(BUG, tmp_path, os.environ), code)
    assert int(done.stdout) > 10 * STEP_MS


@pytest.mark.slow
def test_a_node_does_not_start_if_its_bug_cannot_be_planted(tmp_path):
    done = start_like("zraft.node", tmp_path / "n1", with_bug("none", tmp_path, os.environ))
    assert (done.returncode, done.stdout) == (1, "")
    assert "the bug was not planted" in done.stderr


def test_an_existing_sitecustomize_still_runs(tmp_path):
    (tmp_path / "sitecustomize.py").write_text("print('customized')")
    environ = with_bug(BUG, tmp_path, {**os.environ, "PYTHONPATH": str(tmp_path)})
    assert start_like("other", tmp_path, environ).stdout == "customized\nzraft.core.outbox\n"
