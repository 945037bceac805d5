"""Status, tables and logs fit a terminal, and lose no word."""

import re

import pytest

from tests.support.statuses import document, row, shown
from tests.unit.cli.commands.test_logs import cluster, tail
from tests.unit.cli.commands.test_logs_story import Scene
from tests.unit.cli.test_tables import lines, output
from zraft.cli.main import main
from zraft.cli.output import Output, wrapped
from zraft.cli.shared.tables import print_fitted

__all__ = ["cluster"]


@pytest.fixture
def resize(monkeypatch):
    def to(columns):
        monkeypatch.setattr("zraft.cli.output.terminal_width", lambda _: columns)
        monkeypatch.setattr(Output, "is_terminal", True)

    return to


@pytest.mark.parametrize("down", [[], ["n3"], ["n1", "n2", "n3"]])
@pytest.mark.parametrize("columns", [60, 80])
def test_the_status_fits(down, columns, resize):
    rows = {name: row(name, state="fatal", message="it has crashed " * 6) for name in down}
    status = document(dict.fromkeys(down), rows)
    wide = shown(status, "wide", is_terminal=True)
    resize(columns)
    text = shown(status)
    assert max(map(len, text.splitlines())) <= columns
    assert re.search("NODE +ROLE +TERM +COMMIT", text)
    assert text.count("crashed") == wide.count("crashed")
    assert shown(status, "wide") == wide


@pytest.mark.parametrize("columns", [0, 200])
def test_a_wide_terminal_and_one_of_unknown_size_get_every_column(columns, resize):
    piped = shown(document())
    resize(columns)
    assert shown(document()) == piped


def test_a_column_in_the_middle_wraps_within_itself(resize):
    resize(40)
    out = output(color=True)
    rows = [["1", "ok", "open a session, expires 30m after its last use", "durable"]]
    print_fitted(out, ["I", "CRC", "COMMAND", "STATUS"], rows, drop=["CRC"], wrap="COMMAND")
    assert lines(out) == [
        "I  COMMAND                      STATUS",
        "1  open a session, expires 30m  durable",
        "   after its last use",
    ]


@pytest.mark.parametrize("columns", [60, 80, 100])
@pytest.mark.parametrize("flags", [(), ("-l", "debug")])
def test_logs_break_between_words(cluster, capsys, resize, columns, flags):
    Scene(cluster).fail_over()
    piped = tail(capsys, *flags)
    resize(columns)
    rows = tail(capsys, *flags)
    assert max(map(len, rows)) <= columns
    assert " ".join(rows).split() == " ".join(piped).split()


def test_colour_takes_no_room_and_chinese_takes_double(resize):
    resize(10)
    out = output(color=True)
    out.paragraph(f"{out.paint('alpha', 'bold red')} beta 東京東京 x")
    assert lines(out) == ["alpha beta", "  東京東京", "  x"]


def test_a_suggested_command_stays_on_one_line():
    command = "zraft kv delete --prefix 'a, b' -C shop;"
    assert wrapped(f"try: {command} then wait", 20) == ["try:", command, "then wait"]


def test_the_help_fits(capsys, monkeypatch):
    monkeypatch.setenv("COLUMNS", "80")
    monkeypatch.setattr("sys.stdout.isatty", lambda: True)
    assert main(["--help"]) == 0
    assert max(map(len, capsys.readouterr().out.splitlines())) <= 80
