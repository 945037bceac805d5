"""A sample of the matrix, of which CI runs one row. `scripts/long degraded` plays every pair."""

import pytest

from tests.degraded.matrix import new_row

pytestmark = [pytest.mark.cluster, pytest.mark.thorough, pytest.mark.needs("namespaces")]

SAMPLE = {
    "dead": (0, ["snapshot+failover", "add"]),
    "frozen": (6, ["leader-dies", "doctor", "remove-leader"]),
    "cut-off": (0, ["status", "hand-over+failover"]),
    "receiving": (0, ["leader-hears-none"]),
    "unresolved": (0, ["remove"]),
    "unsupervised": (0, ["backup", "replace"]),
}
"""For each condition, a seed and some events."""


@pytest.mark.parametrize("condition", SAMPLE)
def test_the_cluster_serves_beside_a_member_that_is(condition):
    seed, events = SAMPLE[condition]
    with new_row(condition, seed) as row:
        for event in events:
            row.play(event)


def test_long_calls_go_on_beside_a_dead_member():
    with new_row("dead", 0) as row:
        row.play("long-calls")
