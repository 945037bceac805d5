"""What a build covers, and how it names a change."""

import importlib
import sqlite3
import sys
from types import ModuleType

import pytest

from zraft.cluster.code.installed import drop_stale_bytecode
from zraft.machine.build import Build, imported_build, imported_files
from zraft.machine.own_modules import own_modules

FILES = {
    "built_app.py": "from built_fees import FEE\nimport built_library\n",
    "built_fees.py": "FEE = 1\n",
    "built_library/__init__.py": "from built_library import rules\n",
    "built_library/rules.py": "STRICT = False\n",
    "built_library-1.2.dist-info/METADATA": "",
}


@pytest.fixture
def build_of(tmp_path_factory, monkeypatch):
    """Import an application from a new directory, as a node does, and return its build."""

    def build(changed=None, without=""):
        directory = tmp_path_factory.mktemp("app")
        for name, text in (FILES | (changed or {})).items():
            if name != without:
                (directory / name).parent.mkdir(exist_ok=True)
                (directory / name).write_bytes(text.encode())
        with monkeypatch.context() as patch:
            patch.syspath_prepend(directory)
            earlier = set(sys.modules)
            importlib.import_module("built_app")
            found = imported_build(["built_app"], earlier)
        for name in [name for name in sys.modules if name.startswith("built_")]:
            del sys.modules[name]
        return found

    return build


def test_a_build_does_not_depend_on_the_directory_or_on_line_ends(build_of):
    windows = {name: text.replace("\n", "\r\n") for name, text in FILES.items()}
    assert build_of().fingerprint == build_of(windows).fingerprint


def test_a_tag_counts_unless_it_is_empty(build_of, monkeypatch):
    plain, tagged = build_of(), []
    for tag in ("", "run#1", "run#2"):
        monkeypatch.setenv("ZRAFT_BUILD_TAG", tag)
        tagged.append(build_of())
    assert tagged[0] == plain
    assert tagged[1].changes_since(plain) == "ZRAFT_BUILD_TAG is now set"
    assert "2' instead of 'run" in tagged[2].changes_since(tagged[1])


@pytest.mark.parametrize(
    ("name", "part"),
    [
        ("built_app.py", "built_app"),
        ("built_fees.py", "built_fees"),
        ("built_library/rules.py", "built_library"),
    ],
)
def test_an_edit_of_any_imported_source_is_named(build_of, name, part):
    old, new = build_of(), build_of({name: FILES[name] + "# a comment\n"})
    assert new.fingerprint != old.fingerprint
    assert new.changes_since(old) == f"module {part} has other source code"


def test_a_new_version_of_a_library_is_named(build_of):
    old = build_of()
    new = build_of(
        {"built_library-2.0.dist-info/METADATA": ""}, without="built_library-1.2.dist-info/METADATA"
    )
    assert new.changes_since(old) == "module built_library is 2.0 instead of 1.2"


def test_python_and_sqlite_are_parts(build_of):
    parts = build_of().parts
    assert parts["Python"] == f"{sys.version_info.major}.{sys.version_info.minor}"
    assert parts["SQLite"].startswith(f"{sqlite3.sqlite_version}#")
    assert {name for name in parts if name.startswith("module")} == {
        "module built_app",
        "module built_fees",
        "module built_library",
    }


def test_changes_are_listed_up_to_a_limit():
    old = Build({"Python": "3.11", "SQLite": "3.40#a", "module gone": "#1"})
    new = Build({"Python": "3.13", "SQLite": "3.40#b", "module added": "#1"})
    assert new.changes_since(old) == (
        "Python is 3.13 instead of 3.11, SQLite has other compile options, "
        "module added is now imported, module gone is no longer imported"
    )
    many = Build({f"module m{number}": "#1" for number in range(10)})
    assert many.changes_since(Build({})).endswith("module m5 is now imported, and 4 more")


class ClaimsToBeAModule:
    __slots__ = ()
    __class__ = ModuleType


class UnboundProxy:
    def __getattribute__(self, name):
        raise RuntimeError("working outside of a request")


class LazyModule(ModuleType):
    def __getattribute__(self, name):
        raise ImportError("an optional dependency is missing")


def with_file(file, kind=ModuleType):
    module = kind("odd")
    module.__file__ = file
    return module


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "make", "counts"),
    [
        ("odd", ClaimsToBeAModule, False),
        ("odd", UnboundProxy, False),
        ("odd", lambda: None, False),
        ("odd", lambda: with_file("a\0.py"), False),
        (7, lambda: with_file("/odd.py"), False),
        ("odd", lambda: with_file("__init__.py"), True),
        ("odd", lambda: with_file("/odd.py", LazyModule), True),
    ],
)
def test_no_entry_of_sys_modules_stops_a_search(monkeypatch, name, make, counts):
    earlier = set(sys.modules)
    with monkeypatch.context() as patch:
        patch.setitem(sys.modules, name, make())
        assert imported_build([], earlier).modules == [name] * counts
        assert (name in own_modules([])) == counts
        assert imported_files()
        drop_stale_bytecode(["odd"])


def test_another_name_for_the_running_program_is_no_part_of_the_users_code(monkeypatch):
    earlier, program = set(sys.modules) - {"__mp_main__"}, with_file("/program.py")
    monkeypatch.setitem(sys.modules, "__main__", program)
    monkeypatch.setitem(sys.modules, "__mp_main__", program)
    assert imported_build([], earlier).modules == []
    assert program not in own_modules([]).values()
