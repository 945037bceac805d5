"""Which variables a node's own import sets in time, so that its supervisor need not have them."""

import os

import pytest

from tests.support.shops import source
from zraft.cluster.checks.import_probe import probe_import
from zraft.cluster.supervisors.variables import child_environment
from zraft.config import Machine

pytestmark = pytest.mark.slow

PRELUDE = """\
import contextlib, os, wsgiref.handlers

def load_dotenv(*names):
    for name in names:
        if name not in os.environ:
            os.environ[name] = "7"

os.environ.copy()  # as for a subprocess
os.getenv("SHOP_GOT")
"SHOP_TESTED" in os.environ
with contextlib.suppress(KeyError):
    os.environ["SHOP_INDEXED"]
os.environ.setdefault("SHOP_DEFAULT", "7")
load_dotenv("SHOP_GOT", "SHOP_TESTED", "SHOP_INDEXED", "SHOP_IN_TIME")

settings = {name.lower(): value for name, value in os.environ.items()}  # as in pydantic-settings
load_dotenv("SHOP_IN_TIME", "SHOP_SEARCHED")
os.environ.items()
"""


def test_a_variable_that_was_looked_for_earlier_does_not_count_as_set(tmp_path):
    (tmp_path / "shop.py").write_text(source(PRELUDE))
    settings = Machine(objects="shop:Shop", directory=str(tmp_path))
    report = probe_import(settings, child_environment(os.environ))
    found = {name for name in report.variables if name.startswith(b"SHOP_")}
    assert found == {b"SHOP_DEFAULT", b"SHOP_IN_TIME"}
