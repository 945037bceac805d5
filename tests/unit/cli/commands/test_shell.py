"""How `zraft sql` splits what it is given, and prints rows."""

import csv
import io
import json
import random
import re
import tracemalloc
from itertools import chain, repeat

import pytest

from zraft.cli.commands.shell.prompt import statements_in
from zraft.cli.commands.shell.rows import print_csv, print_rows
from zraft.cli.output import Output
from zraft.errors import TooLargeError
from zraft.machine.objects.shell import Selected

TRIGGER = "create temp trigger x insert ON t BEGIN SELECT CASE 1 END;\nSELECT ';END;'; End /**/ ;"


class Terminal(io.StringIO):
    def isatty(self):
        return True


def printed(show, rows, stream=io.StringIO, mode="table"):
    out = Output(stdout=stream(), stderr=io.StringIO(), environ={}, mode=mode, no_color=True)
    show(out, Selected(["=name\x1b"], [(value,) for value in rows]))
    return out.stdout.getvalue()


@pytest.mark.parametrize(
    ("script", "statements"),
    [
        ("", []),
        ("-- nothing;\n;;\n/* ; */", []),
        ("SELECT 1; SELECT ';'\n", ["SELECT 1;", "SELECT ';'"]),
        ("SELECT 'a\n.b' -- it's;\n;", ["SELECT 'a\n.b' -- it's;\n;"]),
        ("-- first\n.tables\nSELECT\n.5;", [".tables", "SELECT\n.5;"]),
        ("/* a */ SELECT 1 /* b */", ["SELECT 1 /* b */"]),
        ('/*\n.no;\n*/ SELECT [a;\n]`;`";"/*/;*/;', ['SELECT [a;\n]`;`";"/*/;*/;']),
        ("SELECT '\0'; SELECT 'open", ["SELECT '\0';", "SELECT 'open"]),
        (f"{TRIGGER}\nEND; SELECT 1", [TRIGGER, "END;", "SELECT 1"]),
    ],
)
def test_a_script_is_split_as_sqlite_would(script, statements):
    assert [*statements_in(script.split("\n"))] == statements


@pytest.mark.slow
@pytest.mark.parametrize("line", ["1234567,", "a;b;c;d;"])
def test_a_statement_of_many_lines_is_read_once(line):
    """Reading it again for each line or semicolon would outlast the test's timeout."""
    lines = ["SELECT '", *[line] * 150_000, "';"]
    assert [*statements_in(lines)] == ["\n".join(lines)]


@pytest.mark.parametrize("first", ["id,name", "SELECT '", "SELECT /*"])
def test_input_without_an_end_is_refused_at_the_size_of_a_request(first):
    with pytest.raises(TooLargeError, match="longer than"):
        next(statements_in(chain([first], repeat("x" * 1000))))


@pytest.mark.slow
@pytest.mark.parametrize("line", ["1", '1,"Ada","London",-1/2'])
def test_a_statement_of_short_lines_needs_little_more_memory_than_its_text(line):
    limit = 100_000
    tracemalloc.start()
    try:
        with pytest.raises(TooLargeError):
            next(statements_in(repeat(line), limit))
        assert tracemalloc.get_traced_memory()[1] < 5 * limit
    finally:
        tracemalloc.stop()


def test_a_long_line_is_split_only_outside_its_quotes():
    statements = [f"SELECT {', '.join([repr('a;--b')] * count)};" for count in range(45, 105)]
    assert [*statements_in([" ".join(statements)])] == statements


@pytest.mark.parametrize("show", [print_rows, print_csv])
def test_no_value_controls_a_terminal(show):
    text = printed(show, ["\x1b[2J\x9b\a\rover"], Terminal)
    assert r"\x1b[2J\x9b\x07\rover" in text
    assert text.replace("\r\n", "").replace("\n", "").isprintable()


def test_no_text_becomes_a_formula_and_numbers_stay_numbers():
    texts = ["=1+1", "+1", "-1", "@a", "\ta", " =1", "'quoted"]
    others = ['a,"b"\nc', -1, 0.1, None, b"\xff"]
    cells = [cell for (cell,) in csv.reader(io.StringIO(printed(print_csv, texts + others)))]
    escaped = [f"'{text}" for text in ["=name\x1b", *texts]]
    assert cells == [*escaped, 'a,"b"\nc', "-1", "0.1", "", "x'ff'"]


def test_json_tells_all_types_apart():
    values = [2**53 + 1, "1", None, b"\xff", float("inf")]
    rows = json.loads(printed(print_rows, values, mode="json"))["rows"]
    assert rows == [[2**53 + 1], ["1"], [None], [{"base64": "/w=="}], [{"real": "inf"}]]


def test_no_separator_makes_a_formula_and_the_apostrophes_can_be_removed():
    draw = random.Random(1)
    texts = [
        "".join(draw.choices([*"=-a|,;\t\r\n\"' ", "f("], k=draw.randrange(7))) for _ in range(2000)
    ]
    out = Output(stdout=io.StringIO(), stderr=io.StringIO(), environ={})
    print_csv(out, Selected(["a", "b"], [*zip(texts, texts, strict=True)]))

    def read(separator):
        return csv.reader(io.StringIO(out.stdout.getvalue(), newline=""), delimiter=separator)

    for separator in ",;\t":
        cells = chain.from_iterable(read(separator))
        assert [cell for cell in cells if re.match(r"(?s) *(=(?!=)|[=-].*[|(])", cell)] == []
    added = re.compile(r"""^'|(?<=[;\t\r\n])'(?='*[ "]*[=+@-])""")
    assert [added.sub("", cell) for _, cell in read(",")] == ["b", *texts]


def exported(*row):
    out = Output(stdout=io.StringIO(), stderr=io.StringIO(), environ={})
    print_csv(out, Selected(["a"] * len(row), [row]))
    return [*csv.reader(io.StringIO(out.stdout.getvalue(), newline=""))][1]


@pytest.mark.parametrize(
    "text",
    [
        "Pack (today):\r\n- tent\r\n  + Ada's pegs, 12!\n- stove\nSee f(x)",
        "Regards\n-- \nAda\n@ada\n=====\n=> bye",
        "call; +49 (0)30 1234-5 (home); +1 (555) 0100 (work)\t-3.5",
    ],
)
def test_lists_signatures_and_phone_numbers_inside_a_text_are_unchanged(text):
    assert exported(text, "next") == [text, "next"]


@pytest.mark.parametrize("separator", ";\t\r\n")
@pytest.mark.parametrize(
    "formula",
    ["=1+1", "- SUM (A1)", "+1+LOG10(2)", "@F\0(1)", "-2+cmd|x", "+[a]b!A1", "-'a'#$b.A1", "==f()"],
)
def test_a_call_after_a_separator_gets_an_apostrophe(separator, formula):
    assert exported(f"x{separator}{formula}") == [f"x{separator}'{formula}"]


def test_a_call_cannot_hide_in_the_next_field():
    assert exported("x;-1&", "&f(1);") == ["x;'-1&", "&f(1);"]


def test_csv_ends_its_last_line_like_the_others_on_a_terminal():
    assert printed(print_csv, ["a", "b"], Terminal).endswith("\r\na\r\nb\r\n")
