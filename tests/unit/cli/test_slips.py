"""Slips in scripts: an empty name, a cluster that is gone, and the wrong stream."""

import io
import json
import shutil

import pytest

from tests.cluster.in_process import run_in_process
from tests.cluster.supervised import home
from zraft.cli.output import Output


@pytest.fixture
def place():
    """Lists the cluster "default", whose directory is gone."""
    with home() as place:
        place.state.mkdir(parents=True, exist_ok=True)
        (place.state / "default").symlink_to(place.base / "gone")
        yield place


def run(place, line, expect, stdin=b""):
    words = [word.strip("'") for word in line.split()]
    done = run_in_process(words, {**place.environ, "ZRAFT_CLUSTER": "default"}, stdin=stdin)
    assert done.returncode == expect, done
    return (done.stdout + done.stderr).decode()


@pytest.mark.parametrize(
    "line", ["cluster down -C ''", "-C '' cluster down", "node remove n1 --cluster="]
)
def test_a_purge_refuses_an_empty_name(place, line):
    assert "-C is empty; nothing was deleted" in run(place, f"{line} --purge --yes", 2)
    assert (place.state / "default").is_symlink()


def test_other_commands_warn_once(place):
    assert run(place, "-C '' cluster list", 0).count("-C is empty") == 1
    assert "is empty" not in run(place, "-C '' cluster list -C other", 0)


def test_with_json_a_failure_has_its_warning_inside_the_document(place):
    error = json.loads(run(place, "--json kv get key -C ''", 3))["error"]
    assert error["why"].endswith('warning: -C is empty, so this uses the cluster "default"')
    assert "warning: -C is empty" in run(place, "--json cluster list -C ''", 0)


@pytest.mark.parametrize(("ok", "before"), [(True, ["warning: early"]), (False, [])])
def test_with_json_a_log_of_both_streams_ends_with_the_result(ok, before):
    log = io.StringIO()
    out = Output(stdout=log, stderr=log, environ={}, mode="json")
    out.early_warning("early")
    out.result({"ok": ok}, lambda: None)
    *lines, last = log.getvalue().splitlines()
    assert (lines, json.loads(last)) == (before, {"ok": ok})


def test_only_a_confirmed_purge_forgets_a_cluster_that_is_gone(place):
    run(place, "cluster down", 3)
    run(place, "cluster down --purge", 2)
    assert "broken" in run(place, "cluster list", 0)
    said = run(place, "cluster down --purge --yes", 0)
    assert "no data was deleted" in said
    assert "kept" not in said
    assert "broken" not in run(place, "cluster list", 0)


@pytest.mark.parametrize(
    ("line", "head", "words"),
    [
        ("verify -", b"", "standard input"),
        ("verify -", b"\x1f\x8b\x08", "gzip"),
        ("restore - --yes -C new", b"SQLite format 3\0", "--object"),
        ("restore - --yes -C new --object tests.support.databases:Sql", b"zSNP", "not an SQLite"),
    ],
)
def test_a_stream_of_another_kind_is_refused_by_its_head(place, monkeypatch, line, head, words):
    monkeypatch.setattr(shutil, "copyfileobj", lambda *_: pytest.fail("it reads on"))
    assert words in run(place, f"backup {line}", 65, head + b"y\n" * 100_000)
