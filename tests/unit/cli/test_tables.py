"""Tables are aligned, and whole, with and without colour."""

import io
import json
import os
import re

import pytest

from zraft.cli.output import Output


def output(*, color=False, **options):
    environ = {"FORCE_COLOR": "1"} if color else {}
    return Output(stdout=io.StringIO(), stderr=io.StringIO(), environ=environ, **options)


def lines(out):
    return re.sub(r"\x1b\[[\d;]+m", "", out.stdout.getvalue()).splitlines()


@pytest.mark.parametrize("color", [False, True])
def test_no_cell_is_cut_and_no_huge_cell_widens_the_other_rows(color):
    out = output(color=color)
    rows = [("cfg/cert", "3", "x" * 2000), ("k" * 500, "4", "v "), ("東京", ("12", "red"), "")]
    out.table(("KEY", "REV", "VALUE"), rows)
    assert lines(out) == [
        "KEY       REV  VALUE",
        "cfg/cert  3    " + "x" * 2000,
        "k" * 500 + "  4    v ",
        "東京      12",
    ]
    assert ("\x1b[31m12\x1b[0m" in out.stdout.getvalue()) == color


def test_one_long_key_does_not_wrap_every_row_of_a_terminal(monkeypatch):
    out = output()
    monkeypatch.setattr(out.stdout, "fileno", lambda: 1)
    monkeypatch.setattr(os, "get_terminal_size", lambda _: os.terminal_size((80, 24)))
    out.table(("KEY", "REV"), [("short", "1"), ("k" * 90, "2")])
    assert lines(out) == ["KEY    REV", "short  1", "k" * 90 + "  2"]


def test_a_long_table_writes_each_batch_before_it_asks_for_the_next():
    out = output(color=True)

    def batches():
        yield [("a", "1")]
        assert lines(out) == ["KEY  REV", "a    1"]
        yield [("longer", "2"), ("b", "3")]

    out.long_table(("KEY", "REV"), batches())
    assert lines(out)[2:] == ["longer  2", "b       3"]


@pytest.mark.parametrize("encoding", ["ascii", "latin-1"])
def test_json_is_utf8_in_any_locale(encoding):
    stdout = io.TextIOWrapper(io.BytesIO(), encoding, errors="backslashreplace", write_through=True)
    out = Output(stdout=stdout, stderr=io.StringIO(), environ={}, mode="json")
    out.result({"value": "é🙂"}, lambda: None)
    assert json.loads(stdout.buffer.getvalue()) == {"value": "é🙂"}


def test_quiet_does_not_hide_a_warning():
    out = output(quiet=True)
    out.message("no keys")
    out.warning("more keys are left")
    assert out.stderr.getvalue() == "warning: more keys are left\n"
