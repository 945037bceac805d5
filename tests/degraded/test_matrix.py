"""A sample of the matrix, of which CI runs one row. `scripts/degraded` plays every pair."""

import pytest

from tests.degraded.matrix import new_row

pytestmark = [pytest.mark.cluster, pytest.mark.thorough, pytest.mark.needs("namespaces")]

SAMPLE = {
    "dead": (0, ["long-calls", "snapshot+failover", "add"]),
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
