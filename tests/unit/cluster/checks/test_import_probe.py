"""Which variables a node's own import sets in time, so that its supervisor need not have them."""

import os

import pytest

from tests.support.shops import source
from zraft.cluster.checks.import_probe import probe_import
from zraft.cluster.supervisors.variables import child_environment
from zraft.config import Machine

pytestmark = pytest.mark.slow

DOTENV = """\
import os

def load_dotenv(*names):
    dict(os.environ)
    for name in names:
        if name not in os.environ:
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


@pytest.mark.parametrize("listing", LISTINGS)
def test_a_variable_that_was_looked_for_earlier_does_not_count_as_set(tmp_path, listing):
    (tmp_path / "dotenv.py").write_text(DOTENV)
    (tmp_path / "shop.py").write_text(source(PRELUDE.format(listing=listing)))
    settings = Machine(objects="shop:Shop", directory=str(tmp_path))
    report = probe_import(settings, child_environment(os.environ))
    found = {name for name in report.variables if name.startswith(b"SHOP_")}
    assert found == {b"SHOP_DEFAULT", b"SHOP_IN_TIME"}
