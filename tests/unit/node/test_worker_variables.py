"""Which changes of a module's variables make a node do without its worker."""

import importlib
import sys

import pytest

from zraft.node.worker.variables import MAX_OBJECTS, ModuleVariables

SOURCE = f"""
import collections, dataclasses, functools, logging, re, types

NUMBER = 1
NESTED = ({{"rates": [1.5]}},)
SEEN = set()
RECENT = collections.deque([1], maxlen=1)
LARGE = [*range({2 * MAX_OBJECTS})]
STATE = types.SimpleNamespace(count=0)
BY_USER = collections.UserDict()
LOG = logging.getLogger("shop")
WORD = re.compile("a")

@dataclasses.dataclass(slots=True)
class Limits:
    most: int = 1

LIMITS = Limits()

class Shop:
    opened = False

def remembering():
    last = None
    def remember(value):
        nonlocal last
        last = value
    return remember

remember = remembering()

@functools.cache
def double(number):
    return 2 * number
"""


@pytest.fixture
def change(tmp_path, monkeypatch):
    def change(statement, more_source=""):
        (tmp_path / "changing.py").write_text(SOURCE + more_source)
        monkeypatch.syspath_prepend(tmp_path)
        module = importlib.import_module("changing")
        # The test runner's other modules are no library either, and they do change.
        monkeypatch.setattr(
            "zraft.node.worker.variables.own_modules", lambda _: {"changing": module}
        )
        variables = ModuleVariables(["changing"])
        exec(statement, vars(module))
        return variables.find_change().removeprefix("changing.")

    yield change
    del sys.modules["changing"]


@pytest.mark.parametrize(
    ("statement", "variable"),
    [
        ("NUMBER += 1", "NUMBER"),
        ("del NUMBER", "NUMBER"),
        ("NEW = None", "NEW"),
        ("NESTED[0]['rates'][0] *= 2", "NESTED"),
        ("SEEN.add(1)", "SEEN"),
        ("RECENT.append(2)", "RECENT"),
        ("STATE.count += 1", "STATE"),
        ("BY_USER['a'] = 1", "BY_USER"),
        ("LIMITS.most = 2", "LIMITS"),
        ("Shop.opened = True", "Shop"),
        ("remember(1)", "remember"),
    ],
)
def test_a_change_is_found_at_any_depth(change, statement, variable):
    assert change(statement) == variable


@pytest.mark.parametrize(
    "statement",
    ["double(2)", "LOG.debug('a'); WORD.match('a')", "import json", "SEEN.add(1); SEEN.clear()"],
)
def test_what_cannot_change_an_answer_is_no_change(change, statement):
    assert change(statement) == ""


def test_a_cached_function_counts_if_the_code_clears_it(change):
    assert change("double(2)", "def forget(): double.cache_clear()") == "double"


@pytest.mark.parametrize(
    ("statement", "variable"),
    [
        ("LARGE.append(0)", "LARGE"),
        (f"LARGE[{MAX_OBJECTS - 1}] = 0", "LARGE"),
        (f"LARGE[{MAX_OBJECTS}] = 0", ""),
    ],
)
def test_a_large_collection_is_compared_only_in_its_size_and_first_items(
    change, statement, variable
):
    assert change(statement) == variable
