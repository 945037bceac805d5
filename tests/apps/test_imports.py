"""A class works throughout a cluster's life, whatever its module imports or does meanwhile."""

import pytest

from tests.apps.imports import HABITS, LIBRARIES
from tests.apps.life_cycle import go_through_life
from tests.support.shops import source

pytestmark = [pytest.mark.cluster, pytest.mark.thorough]

PRELUDES = LIBRARIES | HABITS
ENDING = '\n\nif __name__ == "__main__":\n    sys.exit("this is the application")\n'
"""The layout here is one file that is also a program. test_layouts.py has the others."""


@pytest.mark.parametrize("name", PRELUDES)
def test_a_class_lives_with(project, name):
    def install(fee):
        project.write("shop.py", source(PRELUDES[name], fee, ENDING))

    project.write(".env", "SHOP_NAME=corner\n")
    go_through_life(project, install)
