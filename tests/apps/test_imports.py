"""A class works throughout a cluster's life, whatever its module imports or does meanwhile."""

import pytest

from tests.apps.imports import HABITS, LIBRARIES
from tests.apps.life_cycle import go_through_life
from tests.support.shops import source

pytestmark = [pytest.mark.cluster, pytest.mark.thorough]

PRELUDES = LIBRARIES | HABITS


@pytest.mark.parametrize("name", PRELUDES)
def test_a_class_lives_with(project, name):
    project.write(".env", "SHOP_NAME=corner\n")
    go_through_life(project, lambda fee: project.write("shop.py", source(PRELUDES[name], fee)))
