"""Slips in scripts: an empty name, a cluster that is gone, and the wrong stream."""

import io
import json
import shutil

import pytest

from tests.cluster.in_process import run_in_process
from tests.cluster.supervised import home
from zraft.advice import suggest
from zraft.cli.confirm import confirm
from zraft.cli.options import CommandContext
from zraft.cli.output import Output
from zraft.errors import ControlError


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
    "line",
    [
        "cluster down -C '' --purge --yes",
        "-C '' queue purge mail --yes",
        "kv delete --prefix a --cluster=",
    ],
)
def test_an_empty_name_is_refused(place, line):
    assert "-C is empty; nothing was done" in run(place, line, 2)
    assert (place.state / "default").is_symlink()


def test_only_the_last_name_counts(place):
    run(place, "-C '' cluster list -C other", 0)


@pytest.mark.parametrize("variable", ["ZRAFT_CLUSTER", "ZRAFT_ACCESS_FILE", "ZRAFT_HOME"])
def test_an_empty_variable_is_refused_if_it_would_choose_the_cluster(place, variable):
    environ = {**place.environ, "XDG_STATE_HOME": str(place.base), variable: ""}
    done = run_in_process(["cluster", "down", "--purge", "--yes"], environ)
    assert done.returncode == 2
    assert f"unset {variable}" in done.stderr.decode()
    assert (place.state / "default").is_symlink()
    named = run_in_process(["cluster", "list", "-C", "other"], environ)
    assert named.returncode == (2 if variable == "ZRAFT_HOME" else 0)


def test_the_command_that_confirms_names_the_cluster_of_a_variable(place):
    environ = {**place.environ, "ZRAFT_CLUSTER": "prod"}
    with pytest.raises(ControlError) as refusal:
        confirm(run_of("prod", environ), "Go on", flag="--yes", again=suggest("backup restore x"))
    refusal.value.render_advice(run_of("prod", environ).advisor)
    assert refusal.value.try_ == ("zraft -C prod backup restore x --yes",)


def run_of(cluster, environ):
    context = object.__new__(CommandContext)
    context.cluster, context.environ, context.no_input = cluster, environ, True
    return context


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
