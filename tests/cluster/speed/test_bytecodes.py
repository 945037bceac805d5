"""A guard of speed that counts the bytecodes of a request on three nodes, and takes no times.

The budgets are about 15 % above the counts. `scripts/bench bytecodes --top 30` lists the functions.
"""

from __future__ import annotations

import sys

import pytest

from scripts.benchmarks.bytecodes import LOADS, counting_cluster

pytestmark = [pytest.mark.cluster, pytest.mark.slow, pytest.mark.needs("linux")]

BUDGETS = {  # on Python 3.11
    "write": 16_800,
    "writes": 1_140,
    "session": 1_170,
    "read": 4_150,
    "guarded": 1_850,
    "idle": 17_400,  # for a heartbeat
}
SLACK = 1 if sys.version_info[:2] == (3, 11) else 1.3  # each version has its own instructions


def test_requests_stay_within_their_budgets_of_bytecodes():
    with counting_cluster() as count:
        counts = {name: round(count(LOADS[name]).nodes) for name in BUDGETS}
    for name, budget in BUDGETS.items():
        assert counts[name] <= budget * SLACK, counts
        assert counts[name] > budget / 2, f"lower the budget, or mend the counting: {counts}"
