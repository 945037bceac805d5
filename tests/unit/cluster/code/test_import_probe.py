"""Which variables a node's own import sets in time, so that its supervisor need not have them."""

import os

import pytest

from tests.support.shops import source
from zraft.cluster.code.import_probe import probe_import
from zraft.cluster.connect.supervisors.variables import child_environment
from zraft.config import Machine

pytestmark = pytest.mark.slow

DOTENV = """\
import os

def load_dotenv(*names, override=False):
    dict(os.environ)
    for name in names:
        if name not in os.environ or override:
            os.environ[name] = "7"
"""
LISTINGS = [
    "{name.lower(): value for name, value in os.environ.items()}",  # as in pydantic-settings
    "os.environ.copy()",
    "{**os.environ}",
    "[name for name in os.environ]",
]
PRELUDE = """\
import contextlib, os, wsgiref.handlers
from dotenv import load_dotenv

os.getenv("SHOP_GOT")
"SHOP_TESTED" in os.environ
with contextlib.suppress(KeyError):
    os.environ["SHOP_INDEXED"]
os.environ.setdefault("SHOP_DEFAULT", "7")
load_dotenv("SHOP_GOT", "SHOP_TESTED", "SHOP_INDEXED", "SHOP_IN_TIME")

settings = {listing}
load_dotenv("SHOP_IN_TIME", "SHOP_SEARCHED")
{listing}
"""
ENVIRON = """\
import os

def read_env(name):
    os.environ.setdefault(name, "3")
"""
OVERRIDES = """\
import environ, os
from dotenv import load_dotenv

def overwrite(*names):  # as django-environ does
    for name in names:
        os.environ[name] = "7"

"SHOP_TESTED" in os.environ
overwrite("SHOP_TESTED", "SHOP_IN_TIME")

os.environ.update(SHOP_READ_BETWEEN="3", SHOP_LAYERED="3", SHOP_EXTENDED="3")
os.environ["SHOP_EXTENDED"] += "4"
os.environ["SHOP_READ_BETWEEN"]
load_dotenv("SHOP_READ_BETWEEN", "SHOP_LAYERED", override=True)
os.environ["SHOP_LAYERED"]

environ.read_env("SHOP_OF_DJANGO")
os.environ.setdefault("SHOP_RETURNED", "3")
overwrite("SHOP_OF_DJANGO", "SHOP_RETURNED")

"SHOP_UPDATED" in os.environ
os.environ.update(SHOP_UPDATED="7")
"""


def set_in_time(directory, prelude, prefix=b"SHOP_"):
    (directory / "dotenv.py").write_text(DOTENV)
    (directory / "shop.py").write_text(source(prelude))
    settings = Machine(objects="shop:Shop", directory=str(directory))
    report = probe_import(settings, child_environment(os.environ))
    return {name for name in report.variables if name.startswith(prefix)}


@pytest.mark.parametrize("listing", LISTINGS)
def test_a_variable_that_was_looked_for_earlier_does_not_count_as_set(tmp_path, listing):
    found = set_in_time(tmp_path, PRELUDE.format(listing=listing))
    assert found == {b"SHOP_DEFAULT", b"SHOP_IN_TIME"}


def test_nor_does_one_that_was_read_before_it_was_overwritten(tmp_path):
    (tmp_path / "environ.py").write_text(ENVIRON)
    found = set_in_time(tmp_path, OVERRIDES)
    assert found == {b"SHOP_IN_TIME", b"SHOP_LAYERED", b"SHOP_EXTENDED", b"SHOP_OF_DJANGO"}


@pytest.mark.parametrize(
    ("value", "is_in_time"), [('"fee=7"', True), ('os.getenv("ZRAFT_BUILD_TAG", "") + "7"', False)]
)
def test_the_build_tag_may_be_set_after_the_settings_were_read(tmp_path, value, is_in_time):
    prelude = f'import os\n{LISTINGS[0]}\nos.environ["ZRAFT_BUILD_TAG"] = {value}'
    assert bool(set_in_time(tmp_path, prelude, b"ZRAFT_BUILD_TAG")) == is_in_time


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
    warnings = probe_import(settings, child_environment(os.environ)).warnings
    assert [f"do not read {tmp_path}/.env." in one for one in warnings] == [True] * is_missed
