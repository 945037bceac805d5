"""A guard of speed that counts the bytecodes of a request on three nodes, and takes no times.

The budgets are 10 to 15 % above the counts. `scripts/bench bytecodes --top 30` lists the functions.
"""

import pytest

from scripts.benchmarks.bytecodes import LOADS, counting_cluster

pytestmark = [pytest.mark.cluster, pytest.mark.slow, pytest.mark.needs("linux")]

BUDGETS = {
    "write": 16_800,
    "writes": 1_080,
    "session": 1_160,
    "read": 4_150,
    "guarded": 1_700,
    "idle": 17_400,  # for a heartbeat
}


def test_requests_stay_within_their_budgets_of_bytecodes():
    with counting_cluster() as count:
        counts = {name: round(count(LOADS[name]).nodes) for name in BUDGETS}
    for name, budget in BUDGETS.items():
        assert counts[name] <= budget, counts
        assert counts[name] > budget / 2, f"lower the budget, or mend the counting: {counts}"
