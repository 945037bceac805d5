"""The key of a state leaves nothing out, and gives back a state that shares nothing with it."""

import dataclasses
import inspect
from collections import deque

import pytest

from zraft.core import progress, state
from zraft.testing.explore.frozen import freeze, thaw
from zraft.testing.rafttest.interaction import Interaction

SCENE = """nodes 5 voters=1,2,3,4 thrifty=on; campaign 1; stabilise; snapshot 1
change 1 add-learner=5; stabilise; change 1 remove=4; stabilise 1 2 3; propose 1 x; read 1
transfer 1 to=2; flush 1; read 2; flush 2; peer-down 2 1; campaign 3; propose 1 y; deliver 5"""
"""Leaves a leader, a candidate and a follower with something in nearly every field."""


@pytest.fixture
def members():
    interaction = Interaction()
    for command in SCENE.replace("\n", ";").split(";"):
        interaction.run(command)
    return [[one.raft, one.disk] for one in interaction.cluster.members.values()]


def fields_of(value):
    """Return the names of an object's fields, found in another way than `freeze` does."""
    names = [
        name
        for name, member in inspect.getmembers(type(value))
        if inspect.ismemberdescriptor(member) and not name.startswith("__")
    ]
    is_ours = type(value).__module__.startswith(("zraft.core", "zraft.testing"))
    return [*names, *getattr(value, "__dict__", ())] if is_ours else []


def mutable_parts(value):
    """Yield every list, dictionary and object in a tree."""
    if isinstance(value, tuple | list | deque):
        children = list(value)
    elif isinstance(value, dict):
        children = list(value.values())
    elif fields_of(value) and not hasattr(value, "_value_"):
        children = [getattr(value, name) for name in fields_of(value)]
    else:
        return
    if not isinstance(value, tuple):
        yield value
    for child in children:
        yield from mutable_parts(child)


def test_the_scene_has_every_class_of_the_state(members):
    """A new class must join the scene, so that the tests below see its fields."""
    classes = {
        kind
        for module in (state, progress)
        for _, kind in inspect.getmembers(module, dataclasses.is_dataclass)
        if kind.__module__ == module.__name__
    }
    assert classes - {type(part) for part in mutable_parts(members)} == set()


def test_a_change_of_any_field_changes_the_key(members):
    changed = set()
    for member in members:
        key = freeze(member)
        for part in list(mutable_parts(member)):
            for name in fields_of(part):
                before = getattr(part, name)
                object.__setattr__(part, name, "other")
                assert freeze(member) != key, (type(part), name)
                object.__setattr__(part, name, before)
                changed.add((type(part).__name__, name))
            if isinstance(part, list | deque):
                part.append("other")
                assert freeze(member) != key, part
                part.pop()
            elif isinstance(part, dict):
                part["other"] = 1
                assert freeze(member) != key, part
                del part["other"]
        assert freeze(member) == key
    assert {("RaftState", field.name) for field in dataclasses.fields(state.RaftState)} <= changed
    assert {("Inflights", "_appends"), ("RaftLog", "_terms"), ("Disk", "snapshot")} <= changed


@pytest.mark.slow
def test_a_thawed_state_is_equal_and_shares_nothing(members):
    key = freeze(members)
    first, second = thaw(key), thaw(key)
    assert {freeze(first), freeze(second)} == {key}
    originals, copies = list(mutable_parts(members)), list(mutable_parts(first))
    assert [type(part) for part in copies] == [type(part) for part in originals]
    trees = [originals, copies, list(mutable_parts(second))]
    assert len({id(part) for tree in trees for part in tree}) == 3 * len(originals)


def test_a_tuple_with_a_mutable_part_is_no_key():
    """Tuples are not copied. If the core ever keeps a list in one, the search fails loudly."""
    with pytest.raises(TypeError, match="unhashable"):
        hash(freeze([(1, [2])]))
