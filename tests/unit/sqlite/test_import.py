"""APSW is an extra: `zraft.sqlite` needs it, and nothing else does."""

import subprocess
import sys

import pytest

pytestmark = pytest.mark.slow


def python(program):
    return subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, check=False
    )


def test_without_apsw_the_import_says_what_to_install():
    done = python("import sys; sys.modules['apsw'] = None; import zraft.sqlite")
    assert "pip install apsw" in done.stderr.splitlines()[-1]


def test_with_apsw_the_import_works():
    done = python("import zraft.sqlite")
    assert (done.returncode, done.stderr) == (0, "")
