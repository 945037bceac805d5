"""`Output` escapes all text by one rule, whichever command writes it."""

import io

import pytest

from zraft.cli.output import Output
from zraft.text import readable_repr

ORDINARY = "山田\u3000太郎 12\xa0€ a\u200cb 👩\u200d🔬"
CONTROLS, ESCAPED = "\x1b[31m\x9b\r\u202e", r"\x1b[31m\x9b\r\u202e"
WAYS = {
    "line": lambda out, text: out.line(out.paint(text, "bold")),
    "lines": lambda out, text: out.lines([text]),
    "cell": lambda out, text: out.table(["A"], [[(text, "bold")]]),
    "header": lambda out, text: out.table([text], [["a"]]),
    "message": lambda out, text: out.message(text),
    "warning": lambda out, text: out.warning(text),
    "progress": lambda out, text: out.show_progress(text),
    "value": lambda out, text: out.value(text),
}


def written(way, text, *, is_terminal, **options):
    stream = io.StringIO()
    stream.isatty = lambda: is_terminal
    way(Output(stdout=stream, stderr=stream, environ={}, **options), text)
    return stream.getvalue()


@pytest.mark.parametrize("way", WAYS)
def test_controls_are_escaped_and_ordinary_text_is_not(way):
    assert ORDINARY + ESCAPED in written(WAYS[way], ORDINARY + CONTROLS, is_terminal=True)


@pytest.mark.parametrize("way", ["line", "cell"])
def test_only_our_own_styles_take_effect(way):
    assert written(WAYS[way], "\x1b[0m", is_terminal=True).endswith("\x1b[1m\\x1b[0m\x1b[0m\n")


@pytest.mark.parametrize("way", ["line", "lines", "cell"])
def test_text_adds_no_row_and_no_column(way):
    assert written(WAYS[way], "a\nb\tc", is_terminal=False, mode="plain") == "a\\nb\\tc\n"


def test_columns_are_as_wide_as_their_escaped_cells():
    table = written(lambda out, text: out.table("AB", [[text, "b"]]), "\0", is_terminal=False)
    assert table == "A     B\n\\x00  b\n"


def test_a_value_in_a_pipe_is_exact():
    assert written(WAYS["value"], CONTROLS, is_terminal=False) == CONTROLS + "\n"


def test_a_jobs_value_keeps_the_spaces_of_its_script_and_cannot_reorder_a_line():
    assert readable_repr(["a\u3000b"]) == "['a\u3000b']"
    for value in ("\u202e", "\\u3000", b"\\u3000\xa0", "\ud800"):
        assert readable_repr(value) == repr(value)
