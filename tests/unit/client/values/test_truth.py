"""No result that means "no", and no condition, passes for true in silence."""

import operator

import pytest

import zraft
from zraft.client.values.transactions import NO_TOKEN
from zraft.machine.kv.commands import Relation
from zraft.protocol.client import Code

ITEM = zraft.KeyValue(b"k", b"v", 2, 2, 1)
EVENT = zraft.Event("put", b"k", b"v", 2, 2, 1, 0)
APPLIED, WITHDRAWN = zraft.WriteOutcome.APPLIED, zraft.WriteOutcome.WITHDRAWN

YES_AND_NO = [
    (zraft.CasResult, (2, True, None), (2, False, ITEM), "succeeded"),
    (zraft.TxnResult, (2, True, []), (2, False, []), "succeeded"),
    (zraft.DeleteResult, (2, 1), (2, 0), "deleted"),
    (zraft.IncrResult, (2, -1), (2, 0), "value"),
    (zraft.RangeResult, (2, [ITEM], 1, False), (2, [], 0, False), "items"),
    (zraft.RenewResult, (2, []), (2, [7]), "over"),
    (zraft.LeaseFactsResult, (2, zraft.LeaseFacts(1, 1, 0, [])), (2, None), "facts"),
    (zraft.ChangesResult, (2, [EVENT], 2), (2, [], 2), "events"),
    (zraft.ResolveResult, (APPLIED, 5, Code.OK, b""), (WITHDRAWN, 0, Code.OK, b""), "fate"),
    (zraft.ResolveResult, (APPLIED, 5, Code.OK, b""), (APPLIED, 5, Code.INVALID, b""), "code"),
]
ALWAYS_YES = [  # a failure raises
    zraft.Answer(),
    zraft.CallResult(b""),
    zraft.CompactResult(2),
    zraft.LeaseResult(2, 7),
    zraft.PutResult(2),
    zraft.RevokeResult(2, 0, False),
]


@pytest.mark.parametrize(("kind", "yes", "no", "attribute"), YES_AND_NO)
def test_a_no_stays_true_but_warns_at_the_line_that_asks(kind, yes, no, attribute):
    assert kind(*yes)
    with pytest.warns(RuntimeWarning, match=rf"use .*result\.{attribute}") as caught:
        assert kind(*no)
    assert [warning.filename for warning in caught] == [__file__]


def test_every_exported_result_is_judged_here():
    assert all(ALWAYS_YES)
    assert [bool(zraft.GetResult(2, item)) for item in (ITEM, None)] == [True, False]
    judged = {zraft.GetResult, *map(type, ALWAYS_YES), *(row[0] for row in YES_AND_NO)}
    names = [name for name in zraft.__all__ if name.endswith(("Result", "Answer"))]
    assert {getattr(zraft, name) for name in names} == judged


def test_an_incr_that_is_compared_with_a_number_warns():
    first, same, other = zraft.IncrResult(2, 1), zraft.IncrResult(2, 1), zraft.IncrResult(3, 2)
    assert (first == same, first != other, len({first, same, other})) == (True, True, 2)
    for compare in (operator.eq, operator.ne):
        with pytest.warns(RuntimeWarning, match=r"result\.value"):
            assert compare(first, 1) is compare(0, 1)


@pytest.mark.parametrize(
    "habit",
    [
        lambda t: t.version("a") == 1 and t.version("b") == 1,
        lambda t: t.version("a") == 1 or t.version("b") == 1,
        lambda t: 1 <= t.version("a") < 5,
        lambda t: t.value("a") in ("x", "y"),
        lambda t: all(t.version(key) == 0 for key in "ab"),
        lambda t: not t.version("a"),
    ],
)
def test_python_cannot_evaluate_a_condition_and_says_so(habit):
    with pytest.warns(RuntimeWarning, match=r"use t\.check\("):
        habit(zraft.Conditions())


@pytest.mark.parametrize("compare", [operator.le, operator.ge])
def test_numbers_compare_with_or_equal(compare):
    t = zraft.Conditions()
    holds = {
        Relation.LESS: operator.lt,
        Relation.GREATER: operator.gt,
        Relation.NOT_EQUAL: operator.ne,
    }
    for bound in (0, 1, 2, 2**64 - 1):
        made = compare(t.version("k"), bound)
        for version in range(4):
            assert holds[made.relation](version, made.operand) == compare(version, bound)
    assert compare(t.created("k"), NO_TOKEN) == (t.created("k") < 0)
    with pytest.raises(TypeError, match="compared with ==, !=, < or >"):
        compare(t.value("k"), "v")
