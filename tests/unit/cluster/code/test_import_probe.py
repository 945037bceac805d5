"""What a trial import in a node's working directory reports."""

import os

import pytest

from tests.support.shops import source
from zraft.cluster.code.checks import probe_import
from zraft.config import Machine

pytestmark = pytest.mark.slow


def test_the_report_has_the_variables_that_the_import_sets(tmp_path):
    (tmp_path / "shop.py").write_text(source("import os\nos.environ['SHOP_FEE'] = '7'"))
    report = probe_import(Machine(objects="shop:Shop", directory=str(tmp_path)), os.environ)
    assert (report.has_set("SHOP_FEE", "7"), report.has_set("SHOP_FEE", "8")) == (True, False)


@pytest.mark.parametrize(
    ("path", "is_missed"),
    [
        ('"../.env"', True),
        ('Path.cwd() / ".." / ".env"', True),
        ('Path(__file__).parent / "../.env"', False),
    ],
)
def test_a_file_above_the_project_is_missed_by_a_relative_path(tmp_path, path, is_missed):
    (tmp_path / ".env").touch()
    (backend := tmp_path / "backend").mkdir()
    prelude = f"from pathlib import Path\nPath({path}).is_file()"
    (backend / "shop.py").write_text(source(prelude))
    settings = Machine(objects="shop:Shop", directory=str(backend))
    warnings = probe_import(settings, os.environ).warnings
    assert [f"do not read {tmp_path}/.env." in one for one in warnings] == [True] * is_missed
