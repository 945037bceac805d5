"""No result that means "no", and no condition, passes for true."""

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
    (zraft.GetResult, (2, ITEM), (2, None)),
    (zraft.CasResult, (2, True, None), (2, False, ITEM)),
    (zraft.TxnResult, (2, True, []), (2, False, [])),
    (zraft.DeleteResult, (2, 1), (2, 0)),
    (zraft.IncrResult, (2, -1), (2, 0)),
    (zraft.RangeResult, (2, [ITEM], 1, False), (2, [], 0, False)),
    (zraft.RenewResult, (2, []), (2, [7])),
    (zraft.LeaseFactsResult, (2, zraft.LeaseFacts(1, 1, 0, [])), (2, None)),
    (zraft.ChangesResult, (2, [EVENT], 2), (2, [], 2)),
    (zraft.ResolveResult, (APPLIED, 5, Code.OK, b""), (WITHDRAWN, 0, Code.OK, b"")),
    (zraft.ResolveResult, (APPLIED, 5, Code.OK, b""), (APPLIED, 5, Code.INVALID, b"")),
]
ALWAYS_YES = [  # a failure raises
    zraft.Answer(),
    zraft.CallResult(b""),
    zraft.CompactResult(2),
    zraft.LeaseResult(2, 7),
    zraft.PutResult(2),
    zraft.RevokeResult(2, 0, False),
]


@pytest.mark.parametrize(("kind", "yes", "no"), YES_AND_NO)
def test_a_no_is_false(kind, yes, no):
    assert kind(*yes)
    assert not kind(*no)


def test_a_forgotten_outcome_is_neither_true_nor_false():
    with pytest.raises(TypeError, match="may or may not"):
        bool(zraft.ResolveResult(zraft.WriteOutcome.FORGOTTEN, 0, Code.OK, b""))


def test_every_exported_result_is_judged_here():
    assert all(ALWAYS_YES)
    judged = {*map(type, ALWAYS_YES), *(row[0] for row in YES_AND_NO)}
    names = [name for name in zraft.__all__ if name.endswith(("Result", "Answer"))]
    assert {getattr(zraft, name) for name in names} == judged


def test_the_result_of_incr_equals_its_number():
    first, same, other = zraft.IncrResult(2, 1), zraft.IncrResult(2, 1), zraft.IncrResult(3, 2)
    assert (first == same, first != other, len({first, same, other})) == (True, True, 2)
    assert [(one == 1, one != 1, one in {1, 5}) for one in (first, other)] == [
        (True, False, True),
        (False, True, False),
    ]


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
    with pytest.raises(TypeError, match=r"use t\.check\("):
        habit(zraft.Conditions())


def test_a_transaction_that_has_not_run_is_neither_true_nor_false():
    with pytest.raises(TypeError, match="no outcome yet"):
        bool(zraft.Conditions())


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
