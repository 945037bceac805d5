"""The exception that a caller gets says what the one in the method said."""

import pytest

import zraft
from tests.support.objects import Logged, class_from

SHOP = """
import attrs

@attrs.define
class Slotted(Exception):
    code: int

class Private(Exception):
    def __init__(self, code):
        super().__init__()
        self._code = code
    def __str__(self):
        return f"code {self._code}"

class Missing(FileNotFoundError):
    def __init__(self, name):
        super().__init__(2, "missing", name)

class Invalid(ExceptionGroup):
    def __new__(cls, errors):
        return super().__new__(cls, "invalid", errors)

class Mixed(ValueError, OSError): ...

def caught(function):
    try:
        function()
    except Exception as error:
        return error

class Shop(Replicated):
    @command
    def fail(self, code: str) -> None:
        raise eval(code)
"""


def raised(target, code):
    with pytest.raises(Exception) as caught:  # noqa: PT011  # the caller looks at it
        target.fail(code)
    return caught.value


@pytest.mark.parametrize(
    ("code", "attribute"),
    [
        ("Slotted(4)", "code"),
        ("Private(4)", "_code"),
        ("Missing('a')", "errno"),
        ("Mixed('a')", "args"),
        ("OSError(2, 'missing', 'a')", "filename"),
        ("OSError(18, 'elsewhere', 'a', None, 'b')", "filename2"),
        ("StopIteration(3)", "value"),
        ("UnicodeDecodeError('utf8', b'x', 0, 1, 'bad')", "reason"),
        (
            "ExceptionGroup('all', [Slotted(1), ExceptionGroup('more', [KeyError(2)])])",
            "exceptions",
        ),
        ("Invalid([ValueError('name')])", "exceptions"),
    ],
)
def test_it_has_the_class_text_and_attributes_of_the_plain_one(code, attribute):
    logged = Logged(class_from(SHOP))
    plain, got = raised(logged.kind(), code), raised(logged.proxy, code)
    assert (type(got), str(got)) == (type(plain), str(plain))
    assert repr(getattr(got, attribute)) == repr(getattr(plain, attribute))


def test_an_accident_in_a_group_loses_its_text_too():
    got = raised(Logged(class_from(SHOP)).proxy, "Invalid([caught(lambda: [].index(object()))])")
    assert repr(got.exceptions) == "(ValueError(),)"


def test_a_group_below_level_5_is_still_a_group():
    got = raised(Logged(class_from(SHOP), 4).proxy, "ExceptionGroup('all', [ValueError()])")
    assert type(got) is ExceptionGroup


def test_one_that_is_too_large_is_known_to_have_changed_nothing():
    with pytest.raises(
        zraft.CommandError, match="has a bug: fail raised ValueError with more than"
    ):
        Logged(class_from(SHOP)).proxy.fail("ValueError('x' * 5_000_000)")
