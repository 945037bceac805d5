"""The samples of the guides on testing run as written."""

import re
import subprocess
import sys
from pathlib import Path
from textwrap import dedent

import pytest

from tests.cluster.supervised import home
from tests.support.manual import python_blocks, section
from zraft.cli.main import main

ROOT = Path(__file__).parents[3]
INDENTED = r"((?:    .*\n)+)"
CHECKED_FILE = re.compile(rf"\n\n{INDENTED}\n\w.*\n\n    \$ zraft check file (\S+)\n{INDENTED}")


@pytest.mark.slow
def test_the_histories_get_the_verdicts_that_the_page_shows(tmp_path, monkeypatch, capsys):
    monkeypatch.setenv("LC_ALL", "C.UTF-8")
    samples = CHECKED_FILE.findall((ROOT / "docs/test/checking-histories.md").read_text("utf-8"))
    assert len(samples) == 4, "the pattern no longer fits the page"
    for history, name, shown in samples:
        (tmp_path / name).write_text(dedent(history))
        assert main(["check", "file", str(tmp_path / name)]) == (8 if "✗" in shown else 0)
        assert re.sub(r"in [\d.]+m?s", "in 0ms", capsys.readouterr().out) == dedent(shown)


@pytest.mark.cluster
@pytest.mark.thorough
def test_the_tests_in_the_guides_pass(tmp_path):
    guide = section("test/bugs.md", "Test with pytest", subsections=True)
    code = "\n".join(python_blocks(guide, 9))
    (tmp_path / "test_samples.py").write_text(code)
    with home() as place:
        environ = {**place.environ, "PYTHONPATH": str(ROOT)}
        command = [sys.executable, "-m", "pytest", "-q"]
        run = subprocess.run(
            command, cwd=tmp_path, env=environ, capture_output=True, text=True, check=False
        )
    assert f"{code.count('def test_')} passed" in run.stdout.splitlines()[-1], run.stdout
