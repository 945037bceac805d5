"""How long a holder may count on its lease: by its own clock, from when it sent the renewal."""

import asyncio
from collections.abc import Iterator
from itertools import pairwise
from types import SimpleNamespace
from typing import Any

import pytest

from zraft import clock
from zraft.client.recipes.keepalive import HeldLease
from zraft.errors import Unavailable

TTL_MS = 9_000


class Cluster:
    """Answers renewals after a while of a clock that only this test moves."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.now_ms = 1_000_000
        self.sent_ms: list[int] = []
        self.answers: Iterator[tuple[int, bool | None]] = iter(())
        self.kv = self
        monkeypatch.setattr(clock, "now_ms", lambda: self.now_ms)
        monkeypatch.setattr(asyncio, "sleep", self.sleep)

    async def sleep(self, seconds: float) -> None:
        """Let time pass."""
        self.now_ms += round(1000 * seconds)

    def idempotent(self) -> Any:
        """Be a client."""
        return self

    async def renew(self, lease: int, **options: float) -> Any:
        """Take the next answer: how long it takes, and if the lease is over; None: no answer."""
        assert lease == 7
        self.sent_ms.append(self.now_ms)
        took_ms, is_over = next(self.answers, (round(1000 * options["timeout"]), None))
        self.now_ms += took_ms
        if is_over is None:
            raise Unavailable("no node answers")
        return SimpleNamespace(over=[lease] if is_over else [])


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch) -> Cluster:
    return Cluster(monkeypatch)


def keep(
    cluster: Cluster, answers: list[tuple[int, bool | None]]
) -> tuple[HeldLease, asyncio.Event]:
    """Renew a lease until it is lost."""
    lost = asyncio.Event()
    hold = HeldLease(7, TTL_MS, cluster.now_ms, lost)
    cluster.answers = iter(answers)
    asyncio.run(hold.renew(cluster))  # type: ignore[arg-type]  # the part that is used
    return hold, lost


def test_lease_is_lost_ttl_after_the_last_acknowledged_renewal_was_sent(cluster: Cluster) -> None:
    """Not after its answer came."""
    _, lost = keep(cluster, [(2_000, False), (1_000, False)])
    assert lost.is_set()
    second = cluster.sent_ms[1]
    assert cluster.now_ms == second + TTL_MS


def test_renewals_are_sent_a_third_of_the_ttl_apart(cluster: Cluster) -> None:
    """After a slower answer, the next one leaves at once."""
    start_ms = cluster.now_ms
    keep(cluster, [(0, False), (6_000, False)])
    assert [sent - start_ms for sent in cluster.sent_ms] == [3_000, 6_000, 12_000]


def test_a_lease_is_kept_while_renewals_take_less_than_half_its_ttl(cluster: Cluster) -> None:
    keep(cluster, [(TTL_MS // 2 - 1, False)] * 5)
    for sent_ms, next_ms in pairwise(cluster.sent_ms):
        assert next_ms + TTL_MS // 2 - 1 < sent_ms + TTL_MS


def test_lease_that_the_store_has_ended_is_lost_at_once(cluster: Cluster) -> None:
    _, lost = keep(cluster, [(10, True)])
    assert lost.is_set()
    assert len(cluster.sent_ms) == 1


def test_renewal_after_the_end_does_not_bring_a_lost_lease_back(cluster: Cluster) -> None:
    """Somebody looked while the answer was late, and was told that the lease is over."""
    lost = asyncio.Event()
    hold = HeldLease(7, TTL_MS, cluster.now_ms, lost)
    cluster.now_ms += TTL_MS - 1
    assert hold.left_ms() == 1
    cluster.now_ms += 1
    assert hold.left_ms() == 0
    assert lost.is_set()
    cluster.now_ms -= 5_000
    assert hold.left_ms() == 0


def test_lease_that_was_given_back_is_not_lost(cluster: Cluster) -> None:
    lost = asyncio.Event()
    hold = HeldLease(7, TTL_MS, cluster.now_ms, lost)
    hold.give_back()
    asyncio.run(hold.renew(cluster))  # type: ignore[arg-type]  # the part that is used
    assert hold.left_ms() == 0
    assert not lost.is_set()
    assert cluster.sent_ms == []
