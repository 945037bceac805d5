"""Finding a state machine by its name, and what is said when that fails."""

import sys
from collections.abc import Iterator
from importlib.machinery import ModuleSpec
from pathlib import Path
from types import ModuleType

import pytest

from zraft.config import BUILT_IN_MACHINE, Machine
from zraft.errors import ConfigError
from zraft.machine.kv.store import KV
from zraft.machine.load import directory_of, load_machine
from zraft.machine.locate import locate_machine

MODULE = '''
"""Machines that fit, and some that do not."""
import zraft

class Whole(zraft.StateMachine):
    def apply(self, ctx, command): return b""
    def query(self, ctx, request): return b""
    def snapshot(self): return []
    def restore(self, chunks): pass

class Duck:
    apply = query = snapshot = restore = digest = lambda self, *given: None

class Half(zraft.StateMachine):
    def apply(self, ctx, command): return b""

class Wanting(Whole):
    def __init__(self, size): self.size = size

class Text(Whole):
    def digest(self): return "text"

class Never(Whole):
    def digest(self): raise LookupError("no hash")

NUMBER = 7
'''


@pytest.fixture
def place(tmp_path: Path) -> Iterator[str]:
    """A directory with modules, forgotten afterwards."""
    package = tmp_path / "shop_for_tests"
    package.mkdir()
    (package / "machines.py").write_text(MODULE)
    (package / "broken.py").write_text("LIMIT = 1\nLIMIT.nothing\n")
    (package / "hungry.py").write_text("import no_such_library_at_all\n")
    before, known = list(sys.path), set(sys.modules)
    yield str(tmp_path)
    sys.path[:] = before
    for name in set(sys.modules) - known:
        del sys.modules[name]


def refused(name: str, directory: str = "") -> ConfigError:
    with pytest.raises(ConfigError) as caught:
        load_machine(name, directory)
    assert caught.value.exit_code == 78
    assert caught.value.why
    return caught.value


def test_the_built_in_store_is_found_by_its_name() -> None:
    """As any other class."""
    assert isinstance(load_machine(BUILT_IN_MACHINE), KV)


@pytest.mark.parametrize("name", ["Whole", "Duck"])
def test_a_class_in_the_given_directory_is_found_and_made(place: str, name: str) -> None:
    """By inheritance or by its methods; `digest` may be left to the contract. Its directory too."""
    machine = load_machine(f"shop_for_tests.machines:{name}", place)
    assert type(machine).__name__ == name
    assert directory_of(machine) == str(Path(place).resolve())
    assert machine.digest() is None


@pytest.mark.parametrize(
    "name", ["", "bank", "bank:", ":Bank", "a:b:c", "a b:C", "a..b:C", "a/b:C"]
)
def test_what_is_no_name_is_refused_with_an_example(name: str) -> None:
    """Nothing is imported."""
    assert "package.module:Class" in refused(name).why


def test_a_missing_module_is_told_from_one_that_misses_another(place: str) -> None:
    """The first is a wrong name, the second a failed import."""
    assert "neither installed nor in" in refused("shop_for_tests.nothing:X", place).why
    assert refused("nowhere_at_all:X").what == "there is no module nowhere_at_all"
    error = refused("shop_for_tests.hungry:X", place)
    assert "cannot be imported" in error.what
    assert "no_such_library_at_all" in error.why
    assert all(sys.executable in advice for advice in error.try_), "another python may have it"


def test_the_name_of_a_file_is_corrected(place: str) -> None:
    error = refused("shop_for_tests.py:X", place)
    assert error.try_ == ("write shop_for_tests, as in an import",)


def test_an_import_that_fails_inside_zraft_names_the_line_of_the_caller(tmp_path) -> None:
    (tmp_path / "eager_app.py").write_text("import zraft\nzraft.Client('../x')\n")
    why = refused("eager_app:X", str(tmp_path)).why
    assert why.endswith("eager_app.py, line 2)")
    assert "\n" not in why


@pytest.mark.parametrize("failing", ["os.environ['SHOP_UNSET']", "pytest.approx([[1]])"])
@pytest.mark.parametrize("folder", ["project", "site-packages"])
def test_an_import_that_fails_in_a_library_names_the_users_line(tmp_path, folder, failing) -> None:
    (tmp_path / folder).mkdir()
    (tmp_path / folder / "unset_app.py").write_text(f"import os, pytest\n{failing}\n")
    assert refused("unset_app:X", str(tmp_path / folder)).why.endswith("unset_app.py, line 2)")


def test_a_syntax_error_is_placed_in_its_own_file_and_not_at_the_import(tmp_path) -> None:
    (tmp_path / "typo_app.py").write_text("import typo_helper\n")
    (tmp_path / "typo_helper.py").write_text("FEE = 1\n\ndef fee(:\n")
    assert refused("typo_app:X", str(tmp_path)).why.endswith("typo_helper.py, line 3)")


def test_a_failed_import_names_the_exception_and_the_line(place: str) -> None:
    """The user's line, not the import machinery's."""
    error = refused("shop_for_tests.broken:X", place)
    assert "AttributeError" in error.why
    assert "broken.py, line 2" in error.why


def test_a_wrong_class_is_answered_with_those_that_are_there(place: str) -> None:
    """A missing name, and a name of something else."""
    error = refused("shop_for_tests.machines:Wole", place)
    assert "Whole, Duck, Half, Wanting, Text, Never" in error.why
    assert "NUMBER is a int" in refused("shop_for_tests.machines:NUMBER", place).why


def test_a_class_that_does_not_fit_is_told_what_it_lacks(place: str) -> None:
    """Stubs that it inherits from the contract are missing methods."""
    assert refused("shop_for_tests.machines:Half", place).why == (
        "it has no query, no snapshot, no restore"
    )
    assert "no apply" in refused("zraft.errors:ZraftError").why
    assert "TypeError" in refused("shop_for_tests.machines:Wanting", place).why


def test_a_digest_that_is_no_number_is_found_before_anything_starts(place: str) -> None:
    """Nodes ask for it after every entry, and would stop there."""
    assert refused("shop_for_tests.machines:Text", place).why == "it returned 'text'"
    assert "LookupError: no hash" in refused("shop_for_tests.machines:Never", place).why


@pytest.mark.parametrize("module", ["shop_for_tests.machines", "__main__"])
def test_a_class_leads_back_to_its_name(
    place: str, module: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Nodes find it there, also a class of the program that runs."""
    kind = type(load_machine("shop_for_tests.machines:Whole", place))
    if module == "__main__":
        program = ModuleType("__main__")
        program.__file__ = f"{place}/shop_for_tests/machines.py"
        monkeypatch.setitem(sys.modules, "__main__", program)
        monkeypatch.setattr(kind, "__module__", "__main__")
        assert locate_machine(kind) == Machine("machines:Whole", f"{place}/shop_for_tests")
        program.__spec__ = ModuleSpec("shop_for_tests.machines", None)  # python -m
    assert locate_machine(kind) == Machine("shop_for_tests.machines:Whole", place)


def test_a_class_that_no_other_process_can_import_is_refused(
    place: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Typed into a session, in a file whose name is none of a module, or inside a function."""
    kind = type(load_machine("shop_for_tests.machines:Whole", place))

    class Local(kind):  # type: ignore[misc, valid-type]  # known only when this runs
        pass

    with pytest.raises(ConfigError, match="inside a function"):
        locate_machine(Local)
    program = ModuleType("__main__")
    monkeypatch.setitem(sys.modules, "__main__", program)
    monkeypatch.setattr(kind, "__module__", "__main__")
    with pytest.raises(ConfigError, match="typed into a session"):
        locate_machine(kind)
    program.__file__ = f"{place}/my-shop.py"
    with pytest.raises(ConfigError, match=r"my-shop\.py is not the name of a module"):
        locate_machine(kind)
