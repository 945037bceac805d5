"""No release of `tests.stories.releases` stores a wrong row."""

import pytest

from tests.stories.releases import PLOTS, play, steps_of

each_series = pytest.mark.parametrize(
    ("plot", "leader"),
    [
        pytest.param(
            plot,
            leader,
            marks=pytest.mark.slow if (plot, leader) == ("together", 1) else pytest.mark.thorough,
        )
        for plot in PLOTS
        for leader in (1, 2, 3)
    ],
)


@pytest.mark.ci_cases(1)
@each_series
@pytest.mark.parametrize("prepares", [True, False])
def test_no_row_is_wrong(plot, leader, prepares):
    aims = range(len(steps_of(plot, prepares=prepares)))
    assert [aim for aim in aims if not play(plot, leader, aim, prepares=prepares)] == []
