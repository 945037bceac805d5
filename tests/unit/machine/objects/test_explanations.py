"""What a caller learns about an exception in a command, and that none of it is replicated."""

import copy
import json
import pickle
import sys
import traceback
from types import ModuleType

import pytest

import zraft
from tests.support.objects import Logged
from zraft.core.model import Command
from zraft.machine import apply
from zraft.machine.explanations import MAX_KEPT_BYTES, Explanations
from zraft.machine.objects import calls
from zraft.machine.objects.calls import RAISED, decode_result, encode_call
from zraft.protocol.client import Code, Reply
from zraft.protocol.entries import pack
from zraft.protocol.wire import MAX_RESULT_BYTES

ERRORS = """
class SoldOut(ValueError): pass
class RowSoldOut(SoldOut): pass
class TimeoutError(Exception): pass
class Declined(Exception):
    def __init__(self, card):
        super().__init__("declined")
        self.card = card
    def __str__(self):
        return f"declined by {self.card.bank}"
class Hooked(Exception):
    calls = []
    def __new__(cls, *arguments):
        Hooked.calls.append("new")
        return super().__new__(cls, *arguments)
    def __init_subclass__(cls):
        Hooked.calls.append("subclass")
    def __str__(self):
        return "hooked"
class Unprintable(Exception):
    def __str__(self):
        raise SystemExit
"""


def module_of(name):
    module = ModuleType(name)
    exec(ERRORS, vars(module))
    return module


errors = module_of("shop_errors")
twins = module_of("other_errors")


class Shop(zraft.Replicated):
    stock: dict[str, int]

    @zraft.command
    def total(self) -> int:
        return self.price()

    def price(self):
        return pirce  # noqa: F821

    @zraft.command
    def fail(self, code: str) -> None:
        raise eval(code)

    @zraft.command
    def fail_from(self, code: str) -> None:
        raise LookupError("outer") from eval(code)

    @zraft.command
    def misfit(self) -> None:
        self.stock["a"] = "b"

    @zraft.query
    def divide(self) -> float:
        return 1 / len(self.stock)


@pytest.fixture
def kept(monkeypatch):
    explanations = Explanations()
    explanations.is_enabled = True
    for module in (apply, calls):
        monkeypatch.setattr(module, "explanations", explanations)
    return explanations


def sent(kept, result):
    """Return what a node sends for a result."""
    replies = [Reply(1, Code.OK, 1, 1, 1, 1, result)]
    kept.put_into(replies)
    return replies[0].body


def reply_to(kept, method, *arguments):
    node, call = Logged(Shop), encode_call(Shop, method, *arguments)
    result = node.append(Command(call)).result if method.writes else node.replica.query(call)[1]
    return sent(kept, result)


def rebuilt(body, method=Shop.fail):
    with pytest.raises(Exception, match=r"raised \w+ in the cluster") as caught:
        decode_result(Shop, method, body)
    return caught.value


def raised(kept, code):
    return rebuilt(reply_to(kept, Shop.fail, code))


def shown(error):
    return "".join(traceback.format_exception_only(error))


def test_a_bug_has_its_text_and_each_of_the_users_lines(kept):
    error = rebuilt(reply_to(kept, Shop.total))
    assert (type(error), str(error)) == (NameError, "name 'pirce' is not defined")
    line = Shop.price.__code__.co_firstlineno + 1
    assert f'File "{__file__}", line {line}, in price\n    return pirce' in shown(error)
    assert shown(error).count("  File ") == 2
    assert "__classes__" not in vars(error)


def test_a_query_has_its_line_too(kept):
    assert "return 1 / len(self.stock)" in shown(rebuilt(reply_to(kept, Shop.divide)))


def test_the_cause_is_shown(kept):
    error = rebuilt(reply_to(kept, Shop.fail_from, "OSError('inner')"))
    assert "caused by OSError: inner" in shown(error)


def test_a_call_that_was_undone_says_why(kept):
    text = reply_to(kept, Shop.misfit).decode()
    bare = "the replicated class has a bug: misfit put a value of the wrong type into stock"
    assert text.startswith(f"{bare}: ")
    assert "int" in text.removeprefix(bare).replace("into", "")


def test_a_state_machine_gets_text_and_line(kept):
    class Broken:
        def apply(self, _ctx, command):
            return int(command)

    _, result = apply.apply_safely(Broken(), zraft.Ctx(1, 1, 0), b"x")
    assert result == b"the state machine raised ValueError"
    line = Broken.apply.__code__.co_firstlineno + 1
    assert sent(kept, result).endswith(f"b'x' ({__file__}, line {line})".encode())


def test_results_and_digests_are_those_of_a_node_that_explains_nothing(kept):
    def run():
        node = Logged(Shop)
        requests = [
            encode_call(Shop, Shop.total),
            encode_call(Shop, Shop.misfit),
            encode_call(Shop, Shop.fail, "errors.SoldOut(1)"),
            encode_call(Shop, Shop.fail, "ExceptionGroup('both', [errors.SoldOut(1)])"),
            encode_call(Shop, Shop.fail_from, "errors.Unprintable()"),
        ]
        return [node.append(Command(call)).result for call in requests], node.replica.digest()

    results, digest = run()
    assert all(sent(kept, result) != result for result in results)
    kept.is_enabled = False
    assert run() == (results, digest)


@pytest.mark.parametrize("module", ["errors", "twins"])
def test_the_class_is_found_in_its_own_module(kept, module):
    error = raised(kept, f"{module}.RowSoldOut('row', 1)")
    assert (type(error), error.args) == (globals()[module].RowSoldOut, ("row", 1))


def test_members_of_a_group_and_classes_of_libraries_are_found(kept):
    group = raised(kept, "ExceptionGroup('both', [errors.SoldOut(), zraft.NotFound('gone')])")
    assert isinstance(group.exceptions[0], errors.SoldOut)
    assert isinstance(group.exceptions[1], zraft.NotFound)
    assert "gone" in str(group.exceptions[1])
    assert type(raised(kept, "json.loads('{')")) is json.JSONDecodeError


def test_without_an_explanation_only_unambiguous_names_count():
    decode_error = pack((RAISED, (["JSONDecodeError", "ValueError"], [], {})))
    assert isinstance(rebuilt(decode_error), ValueError)
    assert type(rebuilt(pack((RAISED, (["SoldOut", "ValueError"], [], {}))))) is ValueError
    only = type("OnlyOne", (KeyError,), {})
    assert type(rebuilt(pack((RAISED, (["OnlyOne", "KeyError", "LookupError"], [], {}))))) is only


def test_the_class_that_releases_raised_still_catches_it(kept, monkeypatch):
    monkeypatch.setitem(sys.modules, errors.__name__, errors)  # for pickle
    error = raised(kept, "errors.TimeoutError('late')")
    for same in (error, copy.copy(error), pickle.loads(pickle.dumps(error))):  # noqa: S301
        assert isinstance(same, errors.TimeoutError)
        assert isinstance(same, TimeoutError)
        assert str(same) == "late"


def test_it_has_a_text_although_its_class_needs_an_attribute_that_is_not_data(kept):
    error = raised(kept, "errors.Declined(object())")
    assert (isinstance(error, errors.Declined), str(error)) == (True, "declined")


def test_a_reply_makes_the_caller_import_and_run_nothing(kept):
    absent = {"__classes__": ["this:Zen", "builtins:ValueError"]}
    assert type(rebuilt(pack((RAISED, (["Zen", "ValueError"], [], absent))))) is ValueError
    assert "this" not in sys.modules

    body = reply_to(kept, Shop.fail, "errors.Hooked()")
    errors.Hooked.calls.clear()
    assert type(rebuilt(body)) is errors.Hooked
    assert errors.Hooked.calls == []


def test_equal_results_keep_their_own_explanations_and_the_oldest_are_forgotten(kept):
    first, second, large = (pack([RAISED, "same"]) for _ in range(3))
    kept.add(first, b"first")
    kept.add(second, b"second")
    kept.add(large, bytes(MAX_RESULT_BYTES + 1))
    assert [sent(kept, result) for result in (first, second, large)] == [b"first", b"second", large]
    for number in range(MAX_KEPT_BYTES >> 16):
        kept.add(pack([number]), bytes(1 << 16))
    assert sent(kept, first) is first
