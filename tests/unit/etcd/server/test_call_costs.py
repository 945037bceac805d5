"""A guard of speed that counts the gateway's bytecodes, and takes no times.

The budgets are about 10 % above the counts. `python -m scripts.benchmarks.gateway_bytecodes` lists
the functions.
"""

import pytest

from scripts.benchmarks.gateway_bytecodes import count

pytestmark = pytest.mark.slow

BUDGETS = {"put": 3_750, "get": 3_800, "guarded put": 3_900, "listed key": 275}


@pytest.mark.parametrize("name", BUDGETS)
def test_calls_stay_within_their_budgets_of_bytecodes(name):
    bytecodes = count(name).total()
    assert bytecodes <= BUDGETS[name]
    assert bytecodes > BUDGETS[name] / 2, "lower the budget, or mend the counting"
