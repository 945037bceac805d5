"""The judge of transactions, watches and leases catches each planted error, and nothing else."""

from pathlib import Path

import pytest

from tests.support.store_histories import (
    delete,
    get,
    gone,
    heard,
    lease,
    made,
    put,
    txn,
    write_store_history,
)
from zraft.testing.checker.history import HistoryError
from zraft.testing.checker.store import check_store
from zraft.testing.checker.store_history import (
    Condition,
    Delete,
    Get,
    Item,
    Line,
    Put,
    Scan,
    read_store_history,
)

A1, B1 = made("a", "1", 2), made("b", "1", 3)
AB = [put("c1", (0, 10), "a", "1", 2), put("c1", (20, 30), "b", "1", 3)]
PAIR = txn("c2", (40, 50), [Put("a", "2"), Put("b", "2")], [None, None], 4)
A2, B2 = Item("a", "2", 2, 4, 2), Item("b", "2", 3, 4, 2)
WRITES: list[Line] = [*AB, PAIR]
LEASED = txn("c1", (0, 10), [Put("a", "1", 7)], [None], 2)

GOOD: dict[str, list[Line]] = {
    "nothing": [],
    "reads of an empty store": [
        get("c1", (20, 30), "a", None, 1),
        get("c2", (0, 10), "a", None, 1),
    ],
    "reads between writes": [
        *WRITES,
        get("c3", (5, 45), "a", A1, 2),
        get("c3", (46, 47), "a", A1, 3),
        txn("c4", (48, 60), [Get("b"), Get("a"), Get("x")], [[B2], [A2], []], 4),
        txn("c4", (61, 62), [Scan(""), Scan("b")], [[A1, B1], [B1]], 4, past=3),
    ],
    "conditions look at the state before": [
        *AB,
        txn(
            "c2",
            (40, 50),
            [Put("a", "2"), Get("a"), Delete("b"), Get("b")],
            [None, [Item("a", "2", 2, 4, 2)], 1, []],
            4,
            conditions=[
                Condition("value", "a", "=", "1"),
                Condition("version", "x", "=", 0),
                Condition("modified", "b", ">", 2),
                Condition("created", "a", "<", 3),
                Condition("lease", "a", "!=", 1),
            ],
        ),
        txn(
            "c3",
            (60, 70),
            [Put("a", "3")],
            [[], 0],
            4,
            conditions=[Condition("value", "x", "!=", "1")],
            otherwise=[Get("x"), Delete("x")],
            succeeded=False,
        ),
    ],
    "an unknown write that happened later": [
        put("c1", (0, None), "a", "1"),
        put("c2", (20, 30), "b", "1", 2),
        heard("w", (0, 40), (1, 3), [made("b", "1", 2), made("a", "1", 3)]),
    ],
    "an unknown write that never happened": [*AB, put("c2", (40, None), "a", "2")],
    "watchers of everything and of a part": [
        *WRITES,
        heard("w1", (0, 25), (1, 2), [A1]),
        heard("w1", (25, 60), (2, 4), [B1, A2, B2]),
        heard("w2", (0, 60), (2, 4), [B2, B1][::-1], prefix="b"),
        heard("w3", (35, 38), (3, 3)),
        heard("w4", (55, 58), (1, 2), prefix="x", newest=4),
    ],
    "a lease that was renewed, and ended": [
        lease("c1", (0, 5), 7, 100),
        LEASED,
        lease("c1", (80, 90), 7, 100),
        heard("w", (0, 181), (1, 3), [made("a", "1", 2, 7), gone("a", 3)]),
        delete("c1", (185, 190), "a", 0, 3),
    ],
}


@pytest.mark.parametrize("name", GOOD)
def test_good_histories_pass(name: str) -> None:
    """The order of the lines does not matter."""
    assert check_store(GOOD[name]).complaints == []
    assert check_store(reversed(GOOD[name])).verdict == "consistent"


BAD: dict[str, tuple[str, int, list[Line]]] = {
    "half of a transaction is read": (
        "answer",
        4,
        [*WRITES, txn("c3", (41, 60), [Get("a"), Get("b")], [[A2], [B1]], 4)],
    ),
    "a condition that is true counts as false": (
        "answer",
        3,
        [
            *AB,
            txn(
                "c2",
                (40, 50),
                [Get("a")],
                [[B1]],
                3,
                conditions=[Condition("value", "a", "=", "1")],
                otherwise=[Get("b")],
                succeeded=False,
            ),
        ],
    ),
    "the past changes after it was compacted": (
        "answer",
        2,
        [*WRITES, txn("c3", (60, 70), [Get("a")], [[]], 4, past=2)],
    ),
    "a revision is given out twice": (
        "two writers",
        3,
        [*AB, put("c2", (40, 50), "c", "1", 3)],
    ),
    "a change that nobody asked for": (
        "no writer",
        4,
        [*AB, heard("w", (0, 60), (3, 4), [made("c", "9", 4)])],
    ),
    "a key without a lease ends": (
        "no writer",
        4,
        [*AB, heard("w", (0, 60), (3, 4), [gone("a", 4)])],
    ),
    "a repeated write is done twice": (
        "twice",
        5,
        [
            *AB,
            put("c2", (40, None), "c", "1"),
            heard("w", (0, 60), (3, 5), [made("c", "1", 4), Item("c", "1", 4, 5, 2)]),
        ],
    ),
    "a write that failed is done": (
        "failed",
        4,
        [
            *AB,
            txn("c2", (40, 50), [Put("c", "1")], status="fail"),
            heard("w", (0, 60), (3, 4), [made("c", "1", 4)]),
        ],
    ),
    "a stale read": ("real time", 4, [*WRITES, get("c3", (51, 60), "a", A1, 3)]),
    "revisions go back": (
        "real time",
        3,
        [put("c1", (0, 10), "a", "1", 3), put("c2", (20, 30), "b", "1", 2)],
    ),
    "a watcher hears of silence, and there is none": (
        "real time",
        4,
        [*WRITES, heard("w", (51, 60), (3, 3))],
    ),
    "a watcher knows it before it was asked for": (
        "real time",
        2,
        [put("c1", (20, 30), "a", "1", 2), heard("w", (0, 10), (1, 2), [A1])],
    ),
    "a lease ends early": (
        "lease",
        3,
        [
            lease("c1", (0, 5), 7, 100),
            LEASED,
            lease("c1", (50, 60), 7, 100),
            heard("w", (0, 110), (1, 3), [made("a", "1", 2, 7), gone("a", 3)]),
        ],
    ),
    "an event is missing": ("missed", 3, [*WRITES, heard("w", (0, 60), (1, 4), [A1, A2, B2])]),
    "an event is skipped at a reconnection": (
        "missed",
        3,
        [*WRITES, heard("w", (0, 12), (1, 2), [A1]), heard("w", (12, 60), (3, 4), [A2, B2])],
    ),
    "events come again after a reconnection": (
        "doubled",
        1,
        [*AB, heard("w", (0, 12), (1, 2), [A1]), heard("w", (12, 60), (1, 3), [A1, B1])],
    ),
    "a revision comes in two halves": (
        "torn",
        4,
        [*WRITES, heard("w", (0, 60), (3, 4), [A2])],
    ),
    "an event comes twice": ("doubled", 2, [*AB, heard("w", (0, 60), (1, 3), [A1, A1, B1])]),
    "an event comes with two values": (
        "doubled",
        2,
        [*AB, heard("w", (0, 60), (1, 3), [A1, made("a", "other", 2), B1])],
    ),
    "events are out of order": ("order", 3, [*AB, heard("w", (0, 60), (1, 3), [B1, A1])]),
    "an event comes before its turn": ("order", 3, [*AB, heard("w", (0, 60), (1, 2), [A1, B1])]),
    "an event has the value of a later one": (
        "wrong",
        2,
        [*WRITES, heard("w", (0, 60), (1, 2), [made("a", "2", 2)])],
    ),
    "an event of another key": (
        "wrong",
        3,
        [*WRITES, heard("w", (0, 60), (2, 3), [B1], prefix="a")],
    ),
}


@pytest.mark.parametrize("name", BAD)
def test_each_planted_error_is_caught_by_its_rule(name: str) -> None:
    """One complaint, which names the rule and the revision."""
    rule, revision, lines = BAD[name]
    result = check_store(lines)
    assert result.verdict == "inconsistent"
    found = [(complaint.rule, complaint.revision) for complaint in result.complaints]
    assert found == [(rule, revision)], result.complaints


def test_what_nobody_heard_of_is_undecided() -> None:
    """An unknown write may have taken a revision, and whatever follows may be its effect."""
    lines: list[Line] = [
        put("c1", (0, 10), "a", "1", 2),
        put("c1", (20, None), "b", "1"),
        put("c2", (30, 40), "c", "1", 4),
        get("c2", (50, 60), "b", B1, 4),
    ]
    result = check_store(lines)
    assert (result.verdict, result.unexplained) == ("undecided", [3])
    assert check_store([*lines, heard("w", (0, 50), (1, 4), prefix="x")]).verdict == "undecided"
    stale = get("c2", (50, 60), "a", A1, 2)
    assert [one.rule for one in check_store([*lines, stale]).complaints] == ["real time"]
    lines.append(heard("w", (0, 50), (1, 4), [A1, B1, made("c", "1", 4)]))
    assert check_store(lines).verdict == "consistent"


def test_others_may_use_the_store_as_well() -> None:
    """Between 2 and 10**12 they wrote keys of their own: whoever watched ours heard nothing."""
    far = 10**12
    lines: list[Line] = [
        put("c1", (0, 10), "a/1", "1", 2),
        put("c1", (20, 30), "a/2", "1", far),
        heard("w", (0, 40), (1, far), [made("a/1", "1", 2), made("a/2", "1", far)], prefix="a/"),
    ]
    assert check_store(lines).verdict == "consistent"
    assert check_store(lines[:2]).unexplained == [3]


def test_histories_survive_a_file(tmp_path: Path) -> None:
    """All that they say comes back, and broken lines are refused by name."""
    lines = [line for history in GOOD.values() for line in history]
    path = tmp_path / "history.jsonl"
    write_store_history(path, lines)
    assert read_store_history(path) == lines
    path.write_text('{"op":"txn","process":"c","then":[],"invoke":1,"status":"ok"}\n')
    with pytest.raises(HistoryError, match=r"history\.jsonl:1: .* a rule"):
        read_store_history(path)


@pytest.mark.slow
def test_time_grows_with_the_length_only() -> None:
    """Fifty watchers of 20,000 revisions: what a search could not do before the test times out."""
    count = 20_000
    lines: list[Line] = []
    old: Item | None = None
    items = []
    for revision in range(2, count + 2):
        lines.append(put("c", (revision, revision), "a", str(revision), revision))
        old = Item("a", str(revision), 2, revision, 1 if old is None else old.version + 1)
        items.append(old)
    for number in range(50):
        lines += [
            heard(
                f"w{number}", (0, count + 2), (place + 1, place + 101), items[place : place + 100]
            )
            for place in range(0, count, 100)
        ]
    assert check_store(lines).verdict == "consistent"
