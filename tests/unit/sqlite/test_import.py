"""APSW is an extra: `zraft.sqlite` needs it, and nothing else does."""

import sqlite3
import subprocess
import sys

import pytest

import zraft.sqlite

pytestmark = pytest.mark.slow


def python(program):
    return subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, check=False
    )


@pytest.mark.parametrize("library", ["apsw", "isal"])
def test_without_a_library_the_import_says_what_to_install(library):
    done = python(f"import sys; sys.modules[{library!r}] = None; import zraft.sqlite")
    assert "pip install apsw isal" in done.stderr.splitlines()[-1]


def test_with_apsw_the_import_works():
    done = python("import zraft.sqlite")
    assert (done.returncode, done.stderr) == (0, "")


def test_every_constant_of_sqlite3_is_offered():
    names = [name for name in dir(sqlite3) if name.startswith(("SQLITE_", "PARSE_"))]
    assert len(names) > 100
    assert [name for name in names if getattr(zraft.sqlite, name) != getattr(sqlite3, name)] == []
    assert not hasattr(zraft.sqlite, "SQLITE_NO_SUCH_THING")
