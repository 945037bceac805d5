"""What a trial import in a node's working directory reports."""

import contextlib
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


@pytest.mark.ci_cases(4)
@pytest.mark.parametrize(
    ("prelude", "is_missed"),
    [
        ('Path("fees").is_dir()', True),
        ('[*Path("fees").glob("*")]', True),
        ('os.path.exists(os.path.abspath("fees"))', True),
        ('Path("fees").resolve().exists()', True),
        ('(Path.cwd().resolve() / "fees").exists()', True),
        ('Path(__file__).relative_to(Path.cwd()); os.stat("fees")', True),
        ('import multiprocessing; os.path.exists("/fees")', False),  # that import calls getcwd
        ('Path.cwd(); [(p / "fees").exists() for p in Path("/a/b/c/d").parents]', False),
        ('import shutil; os.makedirs(f"{__file__}.d/fees"); shutil.rmtree(f"{__file__}.d")', False),
        ('with __import__("contextlib").chdir(Path(__file__).parent): os.stat("fees")', False),
    ],
)
def test_only_what_depends_on_the_working_directory_is_missed(tmp_path, prelude, is_missed):
    (tmp_path / "fees/2030").mkdir(parents=True)
    faults = faults_of(tmp_path, prelude)
    assert [f"do not read {tmp_path}/fees" in one for one in faults] == [True] * is_missed


@pytest.mark.parametrize(
    ("prelude", "is_missed"),
    [
        ('assert here.exists(); ConfigParser().read("shop.ini")', True),
        ('assert here.exists(); Path("shop.ini").is_file()', True),
        ('ConfigParser().read([here, "shop.ini"])', False),
        ('os.open(here, os.O_RDONLY); os.path.exists("shop.ini")', False),
        ('os.path.exists("shop.ini") or here.exists()', False),
        ('(Path.cwd() / "shop.ini").exists() or here.exists()', False),
    ],
)
def test_an_absolute_path_counts_if_it_is_read_or_a_fallback(tmp_path, prelude, is_missed):
    (tmp_path / "shop.ini").touch()
    names = 'from configparser import ConfigParser; here = Path(__file__).with_name("shop.ini")'
    faults = faults_of(tmp_path, f"{names}\n{prelude}")
    assert [f"do not read {tmp_path}/shop.ini." in one for one in faults] == [True] * is_missed


@pytest.mark.parametrize(
    ("prelude", "missed"),
    [
        ('[*Path().glob("*.toml")]', "fees.toml"),
        ('[*Path.cwd().glob("*.toml")]', "fees.toml"),
        ('import glob; glob.glob("*.toml")', "fees.toml"),
        ('os.listdir(".")', "fees.toml"),
        ('[*Path("etc").glob("*.toml")]', "etc/fees.toml"),
        ('[*Path("etc").iterdir()]', "etc/fees.toml"),
        ('[*Path().glob("*.ini")]', None),
        ('os.listdir("/etc"); os.path.exists("/etc/fees.toml")', None),
        ('import sys, importlib.metadata as m; sys.path.append("."); [*m.distributions()]', None),
    ],
)
def test_a_listing_of_the_working_directory_misses_the_projects_files(tmp_path, prelude, missed):
    (tmp_path / "etc").mkdir()
    for name in ("fees.toml", "etc/fees.toml"):
        (tmp_path / name).touch()
    with contextlib.chdir(tmp_path):
        faults = faults_of(tmp_path, prelude)
    assert [f"do not read {tmp_path}/{missed}." in one for one in faults] == [True] * bool(missed)


@pytest.mark.parametrize("is_edited", [False, True])
def test_an_installed_library_hides_its_source_only_after_an_edit(tmp_path, monkeypatch, is_edited):
    for place in ("site-packages", "project"):
        (tmp_path / place / "fees").mkdir(parents=True)
        (tmp_path / place / "fees/__init__.py").touch()
        (tmp_path / place / "fees/rates.py").write_text("FEE = 7")
    if is_edited:
        (tmp_path / "project/fees/rates.py").write_text("FEE = 8")
    monkeypatch.setenv("PYTHONPATH", str(tmp_path / "site-packages"))
    faults = faults_of(tmp_path / "project", "import fees.rates")
    assert ["which hides" in one for one in faults] == [True] * is_edited


def test_a_hidden_module_counts_only_if_the_project_would_import_it(tmp_path):
    for name in ("statistics", "fractions", "time"):  # the first imports the second
        (tmp_path / f"{name}.py").touch()
    (tmp_path / "fees.py").write_text("import time\nfrom statistics import mean")
    (fault,) = faults_of(tmp_path, "import fees")
    assert f"hides {tmp_path}/statistics.py" in fault


CONFIG = """\
import configparser, dataclasses, functools, pathlib, time

def read(path):
    settings = configparser.ConfigParser()
    settings.read(path)
    return settings.getint("shop", "fee", fallback=0)

@functools.lru_cache
def get_fee():
    return read("shop.ini")

@functools.cache
def get_right_fee():
    return read(pathlib.Path(__file__).with_name("shop.ini"))

@functools.cache
def fee_of(path):
    return read(path)

@functools.cache
def mailer():
    pathlib.Path(__file__).with_name("mailed").touch()

class Prices:
    @staticmethod
    def total():
        return get_fee()

    @staticmethod
    @functools.cache
    def rate() -> int:
        return 7

    def mail(self):
        mailer()

@dataclasses.dataclass(frozen=True)
class Order:
    fee: int = dataclasses.field(default_factory=lambda: get_fee())

class Pricer:
    def price(self):
        return get_fee()

class CheapPricer(Pricer):
    def price(self):
        return super().price() - 1

@dataclasses.dataclass(frozen=True)
class Line:
    def cost(self):
        return get_fee()

class Settings:
    @classmethod
    @functools.cache
    def get_fee(cls):
        return read("shop.ini")

class LazySettings:
    @functools.cached_property
    def get_fee(self):
        return read("shop.ini")

pricer, settings, RULES = CheapPricer(), LazySettings(), {"fee": lambda: get_fee()}

@functools.cache
def get_proxy():
    class Proxy:
        def __getattr__(self, name):
            return read("shop.ini")
    return Proxy()

def __getattr__(name):
    if name != "FEE":
        raise AttributeError(name)
    return get_fee()

partial_fee = functools.cache(functools.partial(get_fee))
connect = functools.cache(lambda: time.sleep(600))
"""
TILL = """\
import zraft
import config
from config import Prices, fee_of, get_fee, get_right_fee, mailer
lazy from late import get_fee as late_fee

class Till(zraft.Replicated):
    lines: list[config.Line]

    def _optional_fee(self):
        from config import get_right_fee
        import exits
        return get_right_fee() + self.mailer

    def _imported_fee(self):
        from late import get_fee
        return get_fee()

    @property
    def _fee(self):
        return get_fee()

    @zraft.command
    def sell(self) -> int:
        return {fee}
"""


def faults_of_till(project, fee):
    (project / "shop.ini").write_text("[shop]\nfee = 7")
    (project / "config.py").write_text(CONFIG)
    (project / "late.py").write_text("from config import get_fee")
    (project / "exits.py").write_text("raise SystemExit('set MAIL_KEY')")
    (project / "till.py").write_text(TILL.format(fee=fee))
    return probe_import(Machine(objects="till:Till", directory=str(project)), os.environ).faults


@pytest.mark.ci_cases(3)
@pytest.mark.parametrize(
    ("fee", "is_missed"),
    [
        ("get_fee()", True),
        ("config.get_fee()", True),
        ("late_fee()", True),
        ("self._fee", True),
        ("sum(Prices.total() for _ in range(2))", True),
        ("self._imported_fee()", True),
        ("self.lines[0].cost()", True),
        ("config.Order().fee", True),
        ("config.pricer.price()", True),
        ("config.RULES['fee']()", True),
        ("config.Settings.get_fee()", True),
        ("config.settings.get_fee", True),
        ("config.FEE", True),
        ("get_right_fee()", False),
        ("Prices.rate()", False),
        ("self._optional_fee() + get_fee()", True),
        ("fee_of('/etc/shop.ini')", False),
        ("config.get_right_fee() + self.mailer", False),
    ],
)
def test_a_cached_function_is_checked_if_a_method_can_call_it(tmp_path, fee, is_missed):
    faults = faults_of_till(tmp_path, fee)
    assert [one.startswith("get_fee() looks for shop.ini") for one in faults] == [True] * is_missed
    assert not (tmp_path / "mailed").exists()


DJANGO_TILL = """\
import os, zraft
from django.conf import settings

os.environ["DJANGO_SETTINGS_MODULE"] = "shop_settings"

class Till(zraft.Replicated):
    @zraft.command
    def sell(self) -> int:
        return {fee}
"""


@pytest.mark.parametrize(
    ("fee", "reader", "is_missed"),
    [
        ("settings.FEE", "get_fee", True),
        ("settings.FEE", "get_right_fee", False),
        ("7", "get_fee", False),
    ],
)
def test_lazy_settings_are_checked_if_a_method_uses_them(tmp_path, fee, reader, is_missed):
    (tmp_path / "shop.ini").write_text("[shop]\nfee = 7")
    (tmp_path / "config.py").write_text(CONFIG)
    (tmp_path / "shop_settings.py").write_text(f"import config\nFEE = config.{reader}()")
    (tmp_path / "till.py").write_text(DJANGO_TILL.format(fee=fee))
    faults = probe_import(Machine(objects="till:Till", directory=str(tmp_path)), os.environ).faults
    assert [f"do not read {tmp_path}/shop.ini." in one for one in faults] == [True] * is_missed


@pytest.mark.parametrize("fee", ["config.partial_fee()", "config.get_proxy().fee"])
def test_a_cached_function_may_have_no_name_or_a_lazy_result(tmp_path, fee):
    (fault,) = faults_of_till(tmp_path, fee)
    assert "looks for shop.ini" in fault


def test_the_search_reaches_the_settings_of_a_large_project(tmp_path):
    names = [f"Rule{number}" for number in range(400)]
    uses = {name: ", ".join(f"self.{name}_{part}" for part in range(10)) for name in names}
    rules = [f"class {name}:\n    def __init__(self): {uses[name]}" for name in names]
    (tmp_path / "rules.py").write_text("\n".join([*rules, f"def check(): {', '.join(names)}"]))
    (tmp_path / "shop.ini").touch()
    (tmp_path / "config.py").write_text(CONFIG)
    fee = "rules.check() or config.settings.get_fee"
    (tmp_path / "till.py").write_text("import rules\n" + TILL.format(fee=fee))
    (fault,) = probe_import(
        Machine(objects="till:Till", directory=str(tmp_path)), os.environ
    ).faults
    assert fault.startswith("get_fee() looks for shop.ini")


@pytest.mark.thorough
def test_a_cached_function_that_hangs_hides_no_fault(tmp_path):
    (fault,) = faults_of_till(tmp_path, "get_fee() + config.connect()")
    assert fault.startswith("get_fee() looks for shop.ini")
