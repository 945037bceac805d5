"""What a deploy compares before it holds anything, and what it tells the user."""

import importlib
import os
import py_compile
import sys
from pathlib import Path

import pytest

import zraft
from tests.unit.cluster.lifecycle.scripted import Scripted
from zraft.advice import Advisor
from zraft.cluster.code.installed import check_all_fit, check_fit, drop_stale_bytecode
from zraft.cluster.code.preflight import check_restart, compare_hosts, compare_working_copy
from zraft.errors import ConfigError, ControlError, LevelError
from zraft.machine.build import imported_build
from zraft.machine.levels import NEWEST
from zraft.machine.load import make_machine
from zraft.protocol.supervisor import ClassesReply

BUILD = {"module bank": "#1", "module yaml": "6.0#2", "Python": "3.11", "SQLite": "3.40#3"}


def compare(*, shape=1, **parts):
    other = BUILD | {name.replace("_", " "): part for name, part in parts.items()}
    return compare_hosts(
        {"a": ClassesReply(build=BUILD, shape=1), "b": ClassesReply(build=other, shape=shape)}
    )


@pytest.mark.parametrize(
    ("difference", "said"),
    [
        ({"module_bank": "#9"}, "on b module bank has other source code"),
        ({"module_yaml": "6.1#9"}, "yaml is 6.1 instead of 6.0"),
        ({"Python": "3.13"}, "Python is 3.13 instead of 3.11"),
        ({"shape": 2}, "on b the classes differ"),
    ],
)
def test_hosts_with_different_code_are_refused(difference, said):
    with pytest.raises(ConfigError, match=said):
        compare(**difference)


def test_what_follows_from_the_operating_system_is_only_a_warning():
    assert compare() == []
    for difference in ({"SQLite": "3.46#4"}, {"module_yaml": "6.0#9"}, {"module_distro": "1#1"}):
        (warning,) = compare(**difference)
        assert "may give them different results" in warning


def test_a_restart_goes_ahead_under_a_supervisor_that_does_not_answer():
    cluster = Scripted(3)
    cluster.file.settings["machine"] = {"objects": "bank:Account"}
    asked = []

    def ask(requests, _timeout_ms):
        asked.extend(requests)
        raise ControlError("no answer")

    check_restart(cluster, ask)
    assert asked == [None]


def machine_of(body, base="Replicated"):
    names = {"zraft": zraft, "__name__": __name__}
    exec(f"class Shop(zraft.{base}):\n" + "".join(f"    {line}\n" for line in body), names)
    return make_machine(names["Shop"], "Shop")


def refusal(deployed, installed, *, held=True):
    logged = deployed.describe_installed(deployed.newest_version, NEWEST.number)
    try:
        check_fit({"Shop": installed}, logged._replace(name="Shop"), held=held)
    except LevelError as error:
        return error
    return None


def kept(deployed, installed):
    return [line.strip() for line in refusal(deployed, installed).why.splitlines()[1:]]


SELL = ["@zraft.command", "def sell(self) -> None: ..."]


@pytest.mark.parametrize(
    "field",
    [
        "count: int = 3",
        "price: float = 0.5",
        "is_open: bool = True",
        "note: str | None = None",
        "owner: str = 'Zoë'",
        "logo: bytes = b'x'",
        "stock: dict[str, list[int]]",
        "tags: set[str]",
    ],
)
def test_a_rollback_fits_once_it_has_the_line_that_was_printed(field):
    deployed = machine_of([field, *SELL])
    assert kept(deployed, machine_of(SELL)) == [field]
    assert refusal(deployed, machine_of([field, *SELL])) is None


def test_a_type_that_the_log_cannot_spell_is_left_to_the_user():
    deployed = machine_of(["pairs: list[tuple[int, int]]", *SELL])
    assert kept(deployed, machine_of(SELL)) == ["pairs: ...  # as the deployed class declares it"]


def test_a_rollback_keeps_migrations_and_versions():
    first = "1: 'CREATE TABLE t (a)'"
    second = "2: 'ALTER TABLE t ADD COLUMN b'"
    deployed = machine_of([f"schema = {{{first}, {second}}}", *SELL], "Database")
    old = machine_of([f"schema = {{{first}}}", *SELL], "Database")
    assert kept(deployed, old) == [f"{second},  # in `schema`"]
    deployed = machine_of(["@zraft.command(version=2)", SELL[1]])
    assert kept(deployed, machine_of(SELL))[0].startswith("@zraft.command(version=2)")


def test_a_changed_field_is_refused_and_a_changed_command_needs_the_hold():
    deployed = machine_of(["count: int = 0", *SELL])
    assert (
        "it was int, and is now str"
        in refusal(deployed, machine_of(["count: str = ''", *SELL])).why
    )
    changed = machine_of(["count: int = 0", SELL[0], "def sell(self, many: int) -> None: ..."])
    assert refusal(deployed, changed) is None
    assert refusal(deployed, changed, held=False).try_ == ("zraft cluster deploy",)


def test_a_rollback_is_told_the_lines_of_all_classes_at_once():
    logged = [
        machine_of([field, *SELL]).describe_installed(1, NEWEST.number)._replace(name=name)
        for name, field in {"Shop": "sold: int = 0", "Till": "cash: int = 5"}.items()
    ]
    with pytest.raises(LevelError, match=r"(?s)sold: int = 0.*cash: int = 5"):
        check_all_fit({"Shop": machine_of(SELL), "Till": machine_of(SELL)}, logged, held=True)


SOURCES = {
    "toll_app/__init__.py": "",
    "toll_app/service.py": "import toll_rates\nFEE = 1\n",
    "toll_rates.py": "RATE = 1\n",
}


def write_sources(directory):
    (directory / "toll_app").mkdir(parents=True)
    for name, text in SOURCES.items():
        (directory / name).write_text(text)


def forget_sources():
    for name in ("toll_app", "toll_app.service", "toll_rates"):
        sys.modules.pop(name, None)


def import_sources():
    """Import them anew, and return their build."""
    forget_sources()
    earlier = set(sys.modules)
    importlib.import_module("toll_app.service")
    return imported_build(["toll_app.service"], earlier)


@pytest.fixture
def installed(tmp_path, monkeypatch):
    write_sources(tmp_path / "installed")
    monkeypatch.syspath_prepend(tmp_path / "installed")
    yield tmp_path / "installed"
    forget_sources()


@pytest.mark.parametrize("layout", ["", "src/"])
@pytest.mark.parametrize("edited", ["toll_app/service.py", "toll_rates.py"])
def test_an_edit_of_a_copy_that_no_node_loads_gets_a_warning(
    installed, tmp_path, monkeypatch, layout, edited
):
    build = import_sources()
    monkeypatch.chdir(tmp_path)
    assert compare_working_copy(build) == []
    write_sources(tmp_path / layout)
    assert compare_working_copy(build) == []
    (tmp_path / layout / edited).write_text("FEE = 5\n")
    (warning,) = map(Advisor().render, compare_working_copy(build))
    assert f"leaves out ./{layout}{edited}:" in warning


def test_the_stale_cache_of_a_submodule_of_a_library_is_deleted_too(installed):
    file = installed / "toll_app/service.py"
    cache = py_compile.compile(file, invalidation_mode=py_compile.PycInvalidationMode.TIMESTAMP)
    before = file.stat()
    file.write_text(file.read_text().replace("FEE = 1", "FEE = 5"))
    os.utime(file, ns=(before.st_atime_ns, before.st_mtime_ns))
    import_sources()
    drop_stale_bytecode(["toll_app"])  # a build names a library only by its package
    assert not Path(cache).exists()


def test_an_edit_that_keeps_the_size_and_the_time_of_a_file_reaches_the_nodes(installed):
    by_time = py_compile.PycInvalidationMode.TIMESTAMP
    caches = {
        name: py_compile.compile(installed / name, invalidation_mode=by_time) for name in SOURCES
    }
    file = installed / "toll_rates.py"
    before = file.stat()
    file.write_text("RATE = 5\n")
    os.utime(file, ns=(before.st_atime_ns, before.st_mtime_ns))
    build = import_sources()
    assert sys.modules["toll_rates"].RATE == 1
    drop_stale_bytecode(build.modules)
    assert [name for name, cache in caches.items() if not Path(cache).exists()] == [file.name]
    import_sources()
    assert sys.modules["toll_rates"].RATE == 5
