"""The files that the playground gives to a browser, whose Python is 3.14."""

import ast
import subprocess
import sys

import pytest

from scripts.website import playground


@pytest.mark.slow
def test_the_core_has_the_syntax_of_3_14_and_runs_from_its_own_files(tmp_path):
    for name, content in playground.core().items():
        if name.endswith(".py"):
            ast.parse(content, name, feature_version=(3, 14))
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_bytes(content)
    words = [sys.executable, "-c", playground.USE_IT]
    done = subprocess.run(words, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    assert str(tmp_path / "zraft" / "__init__.py") in done.stdout
