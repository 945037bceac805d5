"""`--where`: conditions on fields, and nothing but conditions."""

import shlex
from typing import Any

import pytest
from hypothesis import given, seed, settings
from hypothesis import strategies as st

from zraft.cluster.logs.where import LEVELS, LOG_FIELDS, parse_where
from zraft.errors import ControlError

LINE: dict[str, Any] = {
    "node": "n3",
    "role": "leader",
    "term": 4,
    "commit": 17,
    "votes": ["n3", "n1"],
    "pre_vote": False,
    "leader": None,
    "range": {"first": 3, "last": 9},
}


@pytest.mark.parametrize(
    "text",
    [
        'role == "leader"',
        "role == 'leader' and commit > 10",
        'node != "n1" or term == 9',
        "not pre_vote",
        "term in (3, 4)",
        'node not in ["n1", "n2"]',
        '"n1" in votes',
        "3 < term < 5",
        "range.last >= 9 and range.first == 3",
        "leader is None",
        "leader == None and nothing == None",
        "not nothing",
        "not (term == 4 and commit == 18)",
        "term > -1",
        "pre_vote == False",
        "votes",
    ],
)
def test_what_holds(text: str) -> None:
    """Names are fields; a missing one is None."""
    assert parse_where(text)(LINE) is True


@pytest.mark.parametrize(
    "text",
    [
        'role == "follower"',
        "commit > 17",
        "nothing > 1",
        "nothing < 1",
        'term == "4"',
        'term > "3"',
        '"n2" in votes',
        '"n2" in nothing',
        "range.nothing.more == 1",
        "leader",
        "term == 4 and commit == 18",
    ],
)
def test_what_does_not_hold(text: str) -> None:
    """Different kinds are unequal and in no order."""
    assert parse_where(text)(LINE) is False


@pytest.mark.parametrize(
    "text",
    [
        "",
        "term ==",
        "term = 4",
        "term + 1 == 5",
        "open('/etc/passwd')",
        "votes[0] == 'n3'",
        "(lambda: 1)()",
        "[x for x in votes]",
        "f'{term}'",
        "-role",
        "{'a': 1}",
        "term := 4",
        "(" * 900,
        "not " * 240 + "a" * 100,
        "import os",
        "a\x00b",
    ],
)
def test_everything_else_is_refused_in_words(text: str) -> None:
    """No calls, no arithmetic, no indices: exit 2 with an example."""
    with pytest.raises(ControlError) as caught:
        parse_where(text)
    assert caught.value.why
    assert "--where" in caught.value.what


@pytest.mark.parametrize(
    ("text", "holds"),
    [
        ("pre_vote == false", True),
        ("pre_vote == true", False),
        ("heartbeat == false", False),
        ("leader == null and peer is null", True),
        ("node in votes", True),
        ("commit > term", True),
        ("node == leader", False),
        ("role == new or role == old", False),
        ('"lead" in role and role in "leader,candidate" and role > "l"', True),
    ],
)
def test_json_constants_and_comparisons_of_fields(text: str, holds: bool) -> None:
    """Checking the words changes no condition that means what it says."""
    assert parse_where(text, LOG_FIELDS)(LINE) is holds


@pytest.mark.parametrize(
    ("text", "what", "meant"),
    [
        ("node == n3", 'no field "n3"', 'node == "n3"'),
        ("role == leader", '"leader" is ambiguous', 'role == "leader"'),
        ("leader != new", '"leader" is ambiguous', '"leader" != new'),
        ("level == error", '"error" is ambiguous', 'level == "error"'),
        ("role == pre-candidate", 'no field "pre-candidate"', 'role == "pre-candidate"'),
        ("event == election.won", 'no field "election.won"', 'event == "election.won"'),
        ("event == request.taken", "is ambiguous", 'event == "request.taken"'),
        ("role in (leader, candidate)", "no field", 'role in ("leader", "candidate")'),
        ("msg != 'é' and n1 in votes", 'no field "n1"', """msg != 'é' and "n1" in votes"""),
    ],
)
def test_text_without_quotes_is_refused_with_the_fix(text: str, what: str, meant: str) -> None:
    """The suggestion can be pasted."""
    with pytest.raises(ControlError, match=what) as caught:
        parse_where(text, LOG_FIELDS)
    assert shlex.split(caught.value.try_[0]) == ["--where", meant]
    parse_where(meant, LOG_FIELDS)


@pytest.mark.parametrize(
    ("text", "hint"),
    [
        ("comit > 3", "did you mean commit?"),
        ("not prevote", "did you mean pre_vote?"),
        ("term = 4", "=="),
        ('role == "Leader"', 'did you mean "leader"?'),
        ('role not in ("leader", "folower")', "follower, pre-candidate, candidate, leader"),
        ('"warn" <= level', 'did you mean "warning"?'),
        ('event == "election.wonn"', 'did you mean "election.won"?'),
        ('term > "1"', "without quotes"),
        ('late_ms > "20ms"', "it is a number"),
        ("term > 1 && ok", "and, or, not"),
    ],
)
def test_typos_get_a_hint(text: str, hint: str) -> None:
    """A field that no line has would match nothing, or everything."""
    with pytest.raises(ControlError) as caught:
        parse_where(text, LOG_FIELDS)
    assert hint in str(caught.value)


@pytest.mark.parametrize(
    ("text", "levels"),
    [
        ('level >= "warning"', ["warning", "error"]),
        ('"trace" < level <= "info"', ["debug", "info"]),
        ('level == "info" or level in ("error",)', ["info", "error"]),
        ("level == 2", []),
    ],
)
def test_levels_are_ordered_by_severity(text, levels):
    holds = parse_where(text, LOG_FIELDS)
    assert [level for level in LEVELS if holds({"level": level})] == levels


WORDS = """role leader term votes n1 true null range . - == != < in not is and or ( ) [ ] , "a" 'é'
level b"x" 300 1e999 1j ... \\ # "\\d" \x1b \udcff""".split()


@pytest.mark.thorough
@seed(1)
@settings(max_examples=300, database=None, deadline=None)
@given(st.lists(st.sampled_from([*WORDS, "\n"]), max_size=7).map(" ".join) | st.text())
def test_any_text_is_a_condition_or_is_refused(text: str) -> None:
    """No text is a bug in zraft, neither when it is parsed nor on a line."""
    try:
        outcome: object = parse_where(text, LOG_FIELDS)(LINE)
    except ControlError as error:
        outcome = f"{error.what}{error.why}{''.join(error.try_)}".isprintable() or error
    assert isinstance(outcome, bool)
