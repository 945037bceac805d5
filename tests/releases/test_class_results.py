"""At a release's level, a class's commands have that release's results, and overflow where it did.

zraft's own frames count towards the recursion limit of a command. So a new frame above the method,
or below a field's view, changes a replicated result. Up to level 8, that must not happen.
"""

import random
import subprocess

import msgspec
import pytest

from tests.releases import class_results
from tests.releases.class_results import WITH_CLASSES, WITH_DATABASES, WITH_OBJECTS, WITH_SCHEMA
from tests.releases.programs import (
    ROOT,
    python,
    unpack,
    with_oldest_libraries,
)
from tests.releases.test_stored_data import releases_from
from tests.support.desk_code import draw
from zraft.machine.levels import NEWEST
from zraft.protocol.entries import pack

pytestmark = [pytest.mark.slow, pytest.mark.needs("history", "python-3.11")]

RECURSION_LIMIT = 1000  # Python's default
MARGIN = 20
LAST_EXACT_LEVEL = 8
FILL = """
self.counts = {'a': 1}
self.anything = {1.5: [1]}
self.orders = {1: Order('a', 1)}
self.seats = {'a': set(range(100))}
self.tags = {'a'}
self.queue = [1]
"""
ON_FIELDS = (
    "None",
    "vars(type(self))['total'].__get__(self, None)",  # the first use of a field
    "vars(type(self))['orders'].__get__(self, None)",
    "self.counts['a']",
    "self.counts.get('b')",
    "'a' in self.counts",
    "self.counts.update(b=2)",
    "[*self.counts.items()]",
    "self.anything[1.5]",
    "self.orders[1]",
    "[*self.orders.values()]",
    "self.seats['a'].pop()",
    "[*self.seats['a']]",
    "self.tags.add('b')",
    "self.queue[0]",
    "[*self.queue]",
    "self.queue.append(2)",
    "self.rooms('')",
)
ON_TABLES = (
    "None",
    "self.db",
    "self.db.execute('INSERT INTO t VALUES (NULL, ?)', ('a',))",
    "self.db.execute('SELECT * FROM t').fetchall()",
    "self.db.executemany('INSERT INTO t VALUES (NULL, ?)', ['a', 'b'])",
)
"""What a command does at the end of a recursion."""


def probes(place):
    """Return calls whose results say how deep a command, or a hook of a record, can recurse."""
    if place == "database":
        return [["room", code] for code in ON_TABLES]
    hooks = [["hook", "a"], ["run", "self.hooked['a'].text = 'a'"], ["rooms", ""]]
    return [["run", FILL], *(["room", code] for code in ON_FIELDS), *hooks]


def places_at(level):
    since = {"alone": WITH_CLASSES, "beside": WITH_OBJECTS, "database": WITH_DATABASES}
    return [place for place in since if level >= since[place]]


def reports(source, level, wanted):
    """Run a program in a new process: the depth may vary as code warms up."""
    words = [*python(source), class_results.__file__]
    return msgspec.msgpack.decode(subprocess.check_output(words, input=pack([level, wanted])))


def has_returned(applied):
    code, result, _ = applied
    return code == 0 and msgspec.msgpack.decode(result)[0] == 0


@pytest.mark.parametrize("release", releases_from(WITH_CLASSES))
def test_commands_have_the_same_results_and_overflow_at_the_same_depth(release, tmp_path):
    level, rng = release.level, random.Random(release.level)
    wanted = {place: [] for place in places_at(level)}
    wanted["alone"] += [["run", draw(rng)] for _ in range(600)]
    if WITH_SCHEMA <= level <= LAST_EXACT_LEVEL:  # below, an overflow stops the node
        for place, calls in wanted.items():
            calls += probes(place)
    source = unpack(release, tmp_path)
    if level > LAST_EXACT_LEVEL:  # the depth of an overflow varies between Pythons
        with_oldest_libraries(source, release)
    version, old = reports(source, level, wanted)
    _, new = reports(ROOT, level, wanted)
    assert version == release.version
    for place, calls in wanted.items():
        for number, call in enumerate(calls):
            assert new[place]["applied"][number] == old[place]["applied"][number], call
            assert call[0] == "run" or has_returned(old[place]["applied"][number]), call
        assert new[place]["snapshot"] == old[place]["snapshot"]


@pytest.mark.thorough
def test_at_the_newest_level_zraft_stays_within_the_guides_margin():
    """From level 9 on, that is all that a later version has to keep."""
    wanted = {place: probes(place) for place in places_at(NEWEST.number)}
    _, found = reports(ROOT, NEWEST.number, wanted)
    depths = []
    for place, calls in wanted.items():
        for (name, _), (_, result, _) in zip(calls, found[place]["applied"], strict=True):
            value = msgspec.msgpack.decode(result)[1]
            depths += {"room": [value], "rooms": value}.get(name, [])
    assert len(depths) > 2 * len(ON_FIELDS) + len(ON_TABLES)
    page = (ROOT / "docs/build/classes.md").read_text(encoding="utf-8")
    assert f"at least {MARGIN} frames below Python's recursion limit" in page
    assert max(abs(depth - RECURSION_LIMIT) for depth in depths) < MARGIN
