"""The verdict of `scripts/bench idle`."""

import pytest

from scripts.benchmarks.idle import judge
from zraft.testing.live.resources import Resources


@pytest.mark.parametrize(
    ("held", "is_flat"),
    [
        pytest.param(lambda at: Resources(9, min(at, 20) << 20), True, id="warms up"),
        pytest.param(lambda at: Resources(9 if at % 3 else 30, 0), True, id="surveys"),
        pytest.param(lambda at: Resources(9, at << 16), False, id="leaks memory"),
        pytest.param(lambda at: Resources(at // 10, 0), False, id="leaks descriptors"),
        pytest.param(lambda at: Resources(9, 0) if at < 90 else None, False, id="ends"),
    ],
)
def test_only_lasting_growth_or_an_end_fails(held, is_flat):
    ((_, verdict),) = judge([{"zraft.node 7": held(at)} for at in range(100)])
    assert verdict == is_flat
