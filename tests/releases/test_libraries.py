"""The second promise, whichever versions of zraft's own libraries are installed."""

import re
import subprocess
import tomllib

import msgspec
import pytest

from tests.releases import replay
from tests.releases.programs import (
    RELEASES,
    ROOT,
    python,
    release,
    todays_source,
    unpack,
    with_oldest_libraries,
)
from tests.releases.test_replicated_bytes import entry, failing, logs_at, reports_of
from tests.support import value_table
from tests.support.value_table import EQUAL, LOST, report, rows_of
from zraft.machine.levels import NEWEST
from zraft.protocol.entries import pack

pytestmark = [pytest.mark.slow, pytest.mark.needs("history")]

FIRST_WITH_WHEELS = {"msgspec": [0, 22], "msgpack": [1, 2, 2]}
"""For the Python that zraft requires, so no user of it has an older version."""
CHOICE = (
    "(lambda enum: type('Choices', (enum.EnumMeta,), {})('Base', (enum.Enum,),"
    " enum.EnumMeta.__prepare__('Base', (enum.Enum,)))('Color', {'RED': 'r'}).RED)"
    "(__import__('enum'))"
)
ZONED = "(lambda d: d.time(1, tzinfo=d.timezone(d.timedelta(seconds=%d))))(__import__('datetime'))"
OF_LIBRARIES = (
    "msgspec.json.decode('1', type=str)",
    "msgspec.json.decode('{')",
    "msgspec.EncodeError('no')",
    "new(derived(msgspec.ValidationError, KeyError))",
    "new(derived(KeyError, msgspec.DecodeError))",
    "new(derived(msgspec.ValidationError, UnicodeError))",
    "ExceptionGroup('all', [msgspec.ValidationError('no')])",
    "__import__('msgpack').unpackb(b'\\xc1')",
    "__import__('msgpack').unpackb(b'12')",
    f"ValueError({CHOICE}, [{CHOICE}], {{{CHOICE}}})",
    f"ValueError({ZONED % 0}, {ZONED % 3600}, {ZONED % 86_390})",
    "ValueError(type('Anything', (), {'__getattr__': lambda *_: {}})())",
)
"""Expressions for what a command raises. The libraries' versions differ in most of them."""
LOGS = {"shop ZraftError": [*map(entry, failing(OF_LIBRARIES))]}


@pytest.fixture(scope="module")
def oldest_today(tmp_path_factory):
    return with_oldest_libraries(todays_source(tmp_path_factory.mktemp("today")))


def test_an_upgrade_forces_no_other_version_of_a_library_that_encodes():
    def bounds(text):
        allowed = " ".join(tomllib.loads(text)["project"]["dependencies"])
        found = re.findall(r"\b(msgspec|msgpack)>=([\d.]+)(?!\S)", allowed)
        return {name: [*map(int, bound.split("."))] for name, bound in found}

    today = bounds((ROOT / "pyproject.toml").read_text())
    for one in RELEASES:
        words = ["git", "show", f"{one.commit}:pyproject.toml"]
        then = bounds(subprocess.check_output(words, cwd=ROOT, text=True))
        for name, first in FIRST_WITH_WHEELS.items():
            assert today[name] <= max(then[name], first), one


def test_the_newest_level_has_the_same_bytes_with_the_oldest_libraries(oldest_today):
    logs = logs_at(NEWEST.number) | LOGS
    _, reports = reports_of(oldest_today, NEWEST.number, logs)
    for machine, log in logs.items():
        assert replay.replay(machine, NEWEST.number, log) == reports[machine], machine


@pytest.mark.parametrize("step", [4, pytest.param(1, marks=pytest.mark.thorough)])
def test_values_have_the_same_bytes_with_the_oldest_libraries(step, oldest_today):
    rows = [*rows_of(EQUAL), *rows_of(LOST)][::step]
    asked = pack([NEWEST.number, [(row, {}) for row in rows]])
    output = subprocess.check_output([*python(oldest_today), value_table.__file__], input=asked)
    for row, found in zip(rows, msgspec.msgpack.decode(output)[1], strict=True):
        assert msgspec.msgpack.decode(pack(report(row, NEWEST.number, {}))) == found, row


@pytest.mark.parametrize("version", ["0.7.0", "0.8.0"])
def test_a_released_level_has_its_bytes_with_the_same_new_libraries(version, tmp_path):
    old = release(version)
    _, then = reports_of(unpack(old, tmp_path), old.level, LOGS)
    assert {name: replay.replay(name, old.level, log) for name, log in LOGS.items()} == then


def test_the_expressions_raise_what_they_are_meant_to():
    applied = replay.replay("shop ZraftError", NEWEST.number, LOGS["shop ZraftError"])["applied"]
    errors = [msgspec.msgpack.decode(result)[1] for _, result, _ in applied[1::2]]
    assert errors[0][0] == ["ValidationError", "DecodeError", "MsgspecError", "ValueError"]
    assert errors[7][0] == ["FormatError", "ValueError", "UnpackException"]
    assert [arguments for _, arguments, _ in errors[-3:]] == [
        ["r", ["r"], ["r"]],
        ["01:00:00Z", "01:00:00+01:00", "01:00:00+23:59:50"],
        [None],
    ]
