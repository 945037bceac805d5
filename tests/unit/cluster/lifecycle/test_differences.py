"""Which running nodes a deploy replaces because their states differ."""

from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from tests.unit.cluster.health.test_conditions import view
from zraft.cluster.access.view import NotYet
from zraft.cluster.deploy.differences import differing_followers
from zraft.errors import Unavailable


def differing(hashes, **of_the_last):
    """Each letter is the state of one voter. The first of them leads."""
    names = [f"n{number}" for number in range(1, len(hashes) + 1)]
    statuses = {
        name: replace(view(name, "n1", 2), voters=names, state_hash=letter)
        for name, letter in zip(names, hashes, strict=True)
    }
    statuses[names[-1]] = replace(statuses[names[-1]], **of_the_last)

    def watch(until, _deadline, failure):
        if isinstance(found := until(statuses), NotYet):
            raise Unavailable(failure)
        return found

    return differing_followers(SimpleNamespace(watch=watch))


@pytest.mark.parametrize(
    ("hashes", "expected"),
    [("aaa", []), ("aab", ["n3"]), ("abc", ["n2", "n3"]), ("aabbc", ["n3", "n4", "n5"])],
)
def test_those_that_differ_from_the_leader_are_found(hashes, expected):
    assert differing(hashes) == expected


@pytest.mark.parametrize("hashes", ["abb", "abbcd"])
def test_none_is_found_if_the_leader_would_be_outvoted(hashes):
    assert differing(hashes) == []


@pytest.mark.parametrize("other", [{"applied": 4}, {"state_hash": None}, {"build": "other"}])
def test_a_state_that_cannot_be_compared_does_not_differ(other):
    assert differing("aab", **other) == []
