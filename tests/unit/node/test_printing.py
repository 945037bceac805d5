"""What a user's code prints reaches the log, within a limit, and never fails the command."""

import os

import pytest

from zraft.node.printing import LINES_PER_S, MAX_LINE_BYTES, PrintedLines


def reported(lines, now_ms):
    texts = []
    lines.report(lambda _event, text: texts.append(text), now_ms)
    return texts


@pytest.fixture
def lines(tmp_path):
    with (tmp_path / "err").open("w") as file, PrintedLines(file) as printed:
        yield printed


def test_lines_are_in_the_log_after_the_turn(lines, tmp_path):
    lines.text.write("seats: 42\n\n")
    lines.text.buffer.write(b"\xff\n")
    lines.text.write("no end")
    assert reported(lines, 0) == ["seats: 42", "\ufffd", "no end"]
    assert (tmp_path / "err").read_text() == ""


def test_long_lines_and_a_flood_go_to_the_file(lines, tmp_path):
    assert reported(lines, 0) == []
    long = "x" * (MAX_LINE_BYTES + 1)
    lines.text.write(f"{long}\n" + "a\n" * (LINES_PER_S + 1))
    assert reported(lines, 500) == ["a"] * LINES_PER_S
    lines.text.write("b\n")
    assert reported(lines, 1000) == []
    lines.text.write("c\n")
    assert reported(lines, 1001) == ["c"]
    assert (tmp_path / "err").read_text().split() == [long, "a", "b"]


def test_a_file_that_cannot_be_written_fails_no_command_and_a_closed_one_no_node():
    with open(os.devnull) as read_only:
        lines = PrintedLines(read_only)
        lines.text.write("a\n" * (LINES_PER_S + 1))
        lines.text.close()
        assert len(reported(lines, 0)) == LINES_PER_S
