"""Classes with lazy imports, type aliases and frozendict."""

import sys

import pytest

from tests.support.objects import Logged, class_from
from zraft.config import Machine
from zraft.errors import ConfigError
from zraft.machine.base import CommandError
from zraft.machine.object_settings import load_with_build
from zraft.machine.objects.machine import ObjectMachine

FILES = {
    "__init__.py": "",
    "shop.py": """
import zraft
from dataclasses import dataclass
lazy import absent_library
lazy import lazy_app.taxes
lazy from datetime import date
lazy from . import fees

@dataclass
class Sale:
    date: date | None = None

class Shop(zraft.Replicated):
    @zraft.command
    def sell(self, sale: Sale) -> int:
        return fees.FEE + lazy_app.taxes.TAX
""",
    "fees.py": "from lazy_app.shop import Shop\nlazy from .rates import RATE\nFEE = 1\n",
    "rates.py": "RATE = 1\n",
    "taxes.py": "TAX = 1\n",
}


@pytest.fixture
def build_of(tmp_path_factory, monkeypatch):
    def build(changed):
        package = tmp_path_factory.mktemp("app") / "lazy_app"
        package.mkdir()
        for name, text in (FILES | changed).items():
            (package / name).write_text(text)
        with monkeypatch.context() as patch:
            patch.syspath_prepend(package.parent)
            try:
                return load_with_build(Machine(objects="lazy_app.shop:Shop"))[2]
            finally:
                assert sys.get_lazy_imports_filter() is None
                for name in [name for name in sys.modules if name.startswith("lazy_app")]:
                    del sys.modules[name]

    return build


@pytest.mark.parametrize("name", ["fees", "rates", "taxes"])
def test_the_build_covers_a_module_that_is_imported_lazily(build_of, name):
    old, new = build_of({}), build_of({f"{name}.py": FILES[f"{name}.py"] + "# edited\n"})
    assert new.changes_since(old) == f"module lazy_app.{name} has other source code"


def test_a_lazy_module_with_a_syntax_error_is_refused_at_the_start(build_of):
    with pytest.raises(ConfigError, match=r"SyntaxError.*taxes\.py"):
        build_of({"taxes.py": "TAX ="})


def test_a_lazy_module_without_its_library_stops_no_node(build_of):
    assert "lazy_app.taxes" not in build_of({"taxes.py": "import absent_library"}).modules


def test_a_lazy_module_without_its_library_hides_no_other_of_its_statement(build_of):
    shop = FILES["shop.py"].replace("import fees", "import charts, fees")
    build = build_of({"shop.py": shop, "charts.py": "import absent_library"})
    assert "lazy_app.fees" in build.modules


@pytest.mark.parametrize("imports", ["a, b", "a\nlazy from .charts import b"])
def test_a_lazy_module_without_its_library_runs_only_once(build_of, imports):
    shop = FILES["shop.py"] + f"lazy from .charts import {imports}\n"
    charts = "from . import rates\ndel rates.RATE\nimport absent_library"
    assert "lazy_app.charts" not in build_of({"shop.py": shop, "charts.py": charts}).modules


@pytest.mark.parametrize("source", ["1 / 0", "raise SystemExit"])
def test_a_lazy_module_that_fails_is_refused_with_advice_that_helps(build_of, source):
    with pytest.raises(ConfigError, match=r"lazy import of lazy_app\.taxes in lazy_app\.shop"):
        build_of({"taxes.py": source})
    moved = FILES["shop.py"].replace("lazy import lazy_app.taxes\n", "")
    moved += "\ndef tax():\n    import lazy_app.taxes\n"
    assert "lazy_app.shop" in build_of({"taxes.py": source, "shop.py": moved}).modules


def test_what_the_package_offers_lazily_stays_out_of_the_nodes(build_of):
    build = build_of({"__init__.py": "lazy from . import views", "views.py": ""})
    assert "lazy_app.views" not in build.modules


def test_a_lazy_constant_does_not_replace_that_of_the_class():
    source = """
    lazy from errno import EPERM

    class Shop(Replicated):
        EPERM = 5
        count: Annotated[int, msgspec.Meta(le=EPERM)] = 0

        @command
        def add(self) -> None: ...
    """
    assert b"int(le=5)" in ObjectMachine(class_from(source)).shape()


SHOP = """
type Json = int | list[Json]

class Shop(Replicated):
    field: {} = 0

    @command
    def add(self, value: {}) -> None: ...
"""


@pytest.mark.parametrize("hints", [("Json", "int"), ("int", "Json")])
def test_an_alias_that_contains_itself_is_refused_with_its_reason(hints):
    with pytest.raises(ConfigError, match="alias cannot contain itself"):
        ObjectMachine(class_from(SHOP.format(*hints)))


def test_a_frozendict_is_refused_with_advice_that_helps():
    shop = Logged(class_from(SHOP.format("int", "frozendict[str, int]")), 9).proxy
    with pytest.raises(CommandError, match="use a dict"):
        shop.add(frozendict(a=1))
    assert shop.add({"a": 1}) is None
