"""The table of values, compared with the real programs of zraft 0.4.3 and 0.5.0."""

import subprocess
from contextlib import suppress
from itertools import product

import msgspec
import pytest

from tests.releases.programs import RELEASES, ROOT, python, unpack
from tests.support import value_table
from tests.support.value_table import ARGUMENTS, EQUAL, LOST, Row, replay, report, rows_of, scope_of
from zraft.machine.objects.values import MISFITS, Codec
from zraft.protocol.entries import pack

pytestmark = [pytest.mark.needs("history"), pytest.mark.slow]

LISTED = [*rows_of(EQUAL), *rows_of(LOST)]


def crossed():
    """Return the listed rows, and each type with each value that zraft 0.4 can encode for it."""
    scope, rows = scope_of(LISTED[0]), dict.fromkeys(LISTED)
    for (hint, plain), value in product(EQUAL | LOST, [row.value for row in LISTED]):
        with suppress(*MISFITS):
            Codec(eval(hint, scope)).encode(eval(value, scope))
            rows[Row(hint, plain, value)] = None
    return [*rows]


@pytest.fixture(scope="module", params=["some", pytest.param("all", marks=pytest.mark.thorough)])
def rows(request):
    return LISTED[::4] if request.param == "some" else crossed()


def run(words, level, asked):
    output = subprocess.check_output([*words, value_table.__file__], input=pack([level, asked]))
    return msgspec.msgpack.decode(output)


def reports_of(version, directory, asked):
    release = next(one for one in RELEASES if one.version == version)
    ran, reports = run(python(unpack(release, directory)), release.level, asked)
    assert ran == version
    return reports


def accepted(answers):
    return {place for place, is_equal in answers.items() if is_equal}


def still_accepted(row, answers):
    return accepted(answers) - (ARGUMENTS if row.loses_behaviour else set())


@pytest.fixture(scope="module")
def at_level_6(rows):
    return [report(row, 6, {}) for row in rows]


def test_what_0_4_3_gave_back_equal_is_accepted(rows, at_level_6, tmp_path):
    reports = reports_of("0.4.3", tmp_path, [(row, {}) for row in rows])
    assert any(accepted(old["answers"]) for old in reports)
    for row, old, new in zip(rows, reports, at_level_6, strict=True):
        assert still_accepted(row, old["answers"]) <= accepted(new["answers"]), row
        for name, log in old["logs"].items():
            assert replay(row, name, log) == old["states"][name], row


@pytest.mark.thorough
def test_level_5_is_as_in_0_5_0(rows, at_level_6, tmp_path):
    """Results, refusals, digests and snapshots are equal, whichever of the two wrote the log."""
    own = [report(row, 5, {}) for row in rows]
    reports = reports_of(
        "0.5.0", tmp_path, [(r, one["logs"]) for r, one in zip(rows, own, strict=True)]
    )
    for row, old, new, raised in zip(rows, reports, own, at_level_6, strict=True):
        assert still_accepted(row, old["answers"]) <= accepted(raised["answers"]), row
        for name, log in old["logs"].items():
            assert replay(row, name, log) == old["states"][name], row
            assert old["replayed"][name] == new["states"][name], row
        at_6, _ = replay(row, "Shop", [raised["logs"]["Shop"][0], *old["logs"]["Shop"][1:]])
        before = [entry[:2] for entry in old["states"]["Shop"][0]]
        if None not in old["answers"].values():
            assert [entry[:2] for entry in at_6] == before, f"its client at level 6: {row}"
        elif b"would not arrive as it is" in before[1][1]:  # only the client knows what was lost
            assert at_6[1][:2] == before[1], row


def test_level_6_depends_on_neither_the_hash_seed_nor_the_local_zone(rows, at_level_6):
    elsewhere = ("env", "PYTHONHASHSEED=38", "TZ=Asia/Kolkata", *python(ROOT))
    assert run(elsewhere, 6, [(row, {}) for row in rows])[1] == at_level_6
