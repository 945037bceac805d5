"""The judge of locks and queues finds each planted error, and none in histories that can be."""

import pytest
from msgspec.structs import replace

from zraft.testing.checker.history import Status
from zraft.testing.checker.store import check_store
from zraft.testing.checker.store_history import (
    Delivered,
    Enqueued,
    Line,
    Locked,
    decode_line,
    encode_line,
)
from zraft.testing.live.loads.workloads import WORKLOADS


def lock(token: int, during: tuple[int, int], *, wrote: int = 0, name: str = "a") -> Locked:
    return Locked(
        process=f"c{during[0]}",
        name=name,
        token=token,
        invoke_ns=0,
        return_ns=during[0],
        until_ns=during[1],
        status="ok" if wrote else "fail",
        wrote=wrote,
    )


def put(status: Status = "ok") -> Enqueued:
    return Enqueued(process="p", name="j", invoke_ns=0, status=status)


def take(token: int, ack: Status, *, for_ns: int = 5) -> Delivered:
    return Delivered(
        process=f"w{token}",
        name="j",
        token=token,
        invoke_ns=0,
        return_ns=10 * token,
        until_ns=10 * token + for_ns,
        status=ack,
    )


HISTORIES: dict[str, tuple[list[Line], str | None]] = {
    "one after the other": ([lock(2, (1, 2), wrote=4), lock(3, (2, 3), wrote=6)], None),
    "different locks at once": ([lock(2, (1, 4)), lock(3, (2, 3), name="b")], None),
    "told too late to count on it": ([lock(2, (9, 8)), lock(3, (2, 12))], None),
    "at once": ([lock(2, (1, 4)), lock(3, (3, 5))], "two holders"),
    "one token twice": ([lock(2, (1, 2)), lock(2, (3, 4))], "token"),
    "a token that goes back": ([lock(3, (1, 2)), lock(2, (3, 4))], "token"),
    "a late write is accepted": ([lock(2, (1, 2), wrote=7), lock(3, (3, 4), wrote=6)], "fence"),
    "delivered until done": ([put(), take(1, "fail"), take(2, "unknown"), take(3, "ok")], None),
    "perhaps never put": ([put("unknown")], None),
    "perhaps acknowledged": ([put("unknown"), take(1, "unknown")], None),
    "never delivered": ([put()], "lost"),
    "not delivered again": ([put("unknown"), take(1, "unknown"), take(2, "fail")], "lost"),
    "delivered after its end": ([put(), take(1, "ok"), take(2, "fail")], "redone"),
    "visible too early": ([put(), take(1, "fail", for_ns=11), take(2, "ok")], "two holders"),
    "refused and delivered": ([put("fail"), take(1, "ok")], "invented"),
}


@pytest.mark.parametrize(("lines", "rule"), HISTORIES.values(), ids=list(HISTORIES))
def test_verdict_names_the_broken_rule(lines: list[Line], rule: str | None) -> None:
    for order in (lines, lines[::-1]):
        result = check_store(decode_line(encode_line(line)) for line in order)
        assert {complaint.rule for complaint in result.complaints} == ({rule} if rule else set())
        assert result.verdict == ("inconsistent" if rule else "consistent")


def asked(invoke_ns: int, held: Locked) -> Locked:
    return replace(held, invoke_ns=invoke_ns)


@pytest.mark.parametrize(
    ("lines", "rule"),
    [
        (HISTORIES["at once"][0], None),
        (HISTORIES["visible too early"][0], None),
        (HISTORIES["a token that goes back"][0], None),  # both asked before either got it
        ([lock(4, (1, 2)), lock(3, (5, 6)), asked(2, lock(2, (3, 4)))], "token"),
        HISTORIES["one token twice"],
        HISTORIES["a late write is accepted"],
    ],
)
def test_under_clock_faults_only_tokens_count(lines: list[Line], rule: str | None) -> None:
    complaints = check_store(lines, clock_faults=True).complaints
    assert {complaint.rule for complaint in complaints} == ({rule} if rule else set())


@pytest.mark.parametrize(
    ("workload", "watchers_holders_workers_writers"),
    [
        ("txn", [0, 0, 0, 100]),
        ("watch", [75, 0, 0, 25]),
        ("lock", [0, 100, 0, 0]),
        ("queue", [0, 0, 100, 0]),
        ("mixed", [50, 20, 10, 20]),
    ],
)
def test_each_client_has_one_role(
    workload: str, watchers_holders_workers_writers: list[int]
) -> None:
    roles = WORKLOADS[workload].deal(100)
    assert [len(numbers) for numbers in roles] == watchers_holders_workers_writers
    assert [number for numbers in roles for number in numbers] == list(range(100))
