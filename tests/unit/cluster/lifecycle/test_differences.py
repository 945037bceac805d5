"""Which running nodes a deploy replaces because their states differ."""

import re
from itertools import starmap
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from tests.unit.cluster.health.test_conditions import view
from zraft.cluster.access.view import NotYet
from zraft.cluster.deploy.differences import differing_followers
from zraft.errors import Unavailable


def differing(hashes, **of_the_last):
    """Each letter is the state of one voter, or of a learner if it is a capital.

    The first of them leads, and a dash is a voter that is down.
    """
    letters = {f"n{number}": letter for number, letter in enumerate(hashes, 1)}
    voters = [name for name, letter in letters.items() if not letter.isupper()]
    statuses = {
        name: replace(view(name, "n1", 2), voters=voters, build="one", state_hash=letter.lower())
        for name, letter in letters.items()
    }
    last = [*letters][-1]
    statuses[last] = replace(statuses[last], **of_the_last)
    statuses |= {name: None for name, letter in letters.items() if letter == "-"}

    def watch(until, _deadline, failure):
        if isinstance(found := until(statuses), NotYet):
            raise Unavailable(failure)
        return found

    return differing_followers(SimpleNamespace(name="t", watch=watch))


@pytest.mark.parametrize(
    ("hashes", "expected"),
    [
        ("aaa", []),
        ("aa-", []),
        ("aab", ["n3"]),
        ("abc", ["n2", "n3"]),
        ("aaab-", ["n4"]),
        ("aB", ["n2"]),
    ],
)
def test_those_that_differ_from_the_leader_are_found(hashes, expected):
    assert differing(hashes) == expected


def test_voters_come_first_because_the_first_start_makes_all_nodes_compare():
    assert differing("aBcd") == ["n3", "n4", "n2"]


@pytest.mark.parametrize(
    ("hashes", "expected"),
    [
        ("ab", ["n2"]),
        ("ab-", ["n3", "n2"]),
        ("abcd", ["n2"]),
        ("abcde", ["n2", "n3"]),
        ("abbcd", ["n2", "n3"]),
        ("acdbb", ["n2", "n3", "n4", "n5"]),
        ("abb--", ["n4", "n5", "n2", "n3"]),
        ("abcd-", ["n5", "n2"]),
        ("aabbc", ["n3", "n4"]),
        ("aab--", ["n4", "n5"]),
    ],
)
def test_too_few_voters_with_the_leaders_state_are_refused(hashes, expected):
    with pytest.raises(Unavailable) as caught:
        differing(hashes)
    assert re.findall(r"demote (\w+)", caught.value.try_[0]) == expected
    assert re.findall(r"promote (\w+)", caught.value.try_[-1]) == expected[::-1]
    assert ("copy its directory" in caught.value.why) == ("-" in hashes)

    def after_advice(number, letter):
        return letter.upper().strip("-") if f"n{number}" in expected else letter

    assert differing("".join(starmap(after_advice, enumerate(hashes, 1))))


@pytest.mark.parametrize("hashes", ["abb", "abbbc", "abbb-"])
def test_none_is_found_if_a_majority_has_another_state(hashes):
    assert differing(hashes) == []


@pytest.mark.parametrize(
    "other", [{"applied": 4}, {"state_hash": None}, {"build": "other"}, {"settled_index": 0}]
)
def test_a_state_that_cannot_be_compared_does_not_differ(other):
    assert differing("aab", **other) == []
