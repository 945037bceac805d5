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
    faults = probe_import(settings, os.environ).faults
    assert [f"do not read {tmp_path}/.env." in one for one in faults] == [True] * is_missed


def faults_of(project, prelude):
    (project / "shop.py").write_text(source(f"import os\nfrom pathlib import Path\n{prelude}"))
    return probe_import(Machine(objects="shop:Shop", directory=str(project)), os.environ).faults


@pytest.mark.parametrize(
    ("prelude", "is_missed"),
    [
        ('Path("fees").is_dir()', True),
        ('[*Path("fees").glob("*")]', True),
        ('os.path.exists(os.path.abspath("fees"))', True),
        ('Path("fees").resolve().exists()', True),
        ('os.path.exists("/fees")', False),  # as a search upwards from a library does
        ('with __import__("contextlib").chdir(Path(__file__).parent): os.stat("fees")', False),
    ],
)
def test_only_what_depends_on_the_working_directory_is_missed(tmp_path, prelude, is_missed):
    (tmp_path / "fees").mkdir()
    faults = faults_of(tmp_path, prelude)
    assert [f"do not read {tmp_path}/fees." in one for one in faults] == [True] * is_missed


def test_a_hidden_module_counts_only_if_the_project_would_import_it(tmp_path):
    for name in ("statistics", "fractions", "time"):  # the first imports the second
        (tmp_path / f"{name}.py").touch()
    (tmp_path / "fees.py").write_text("import time\nfrom statistics import mean")
    (fault,) = faults_of(tmp_path, "import fees")
    assert f"hides {tmp_path}/statistics.py" in fault
