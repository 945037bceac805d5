"""The blocking client is what scripts/unasync.py makes of the asyncio one."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]


def run(root: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, str(root / "scripts" / "unasync.py"), *arguments]
    return subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)


def test_the_generated_files_are_up_to_date() -> None:
    """If this fails, run scripts/unasync.py."""
    done = run(ROOT, "--check")
    assert (done.returncode, done.stderr) == (0, "")


@pytest.mark.slow
def test_a_file_that_does_not_match_is_named_and_written(tmp_path: Path) -> None:
    """Edited, missing or left over: `--check` names it and changes nothing, a run puts it right."""
    shutil.copytree(ROOT / "scripts", tmp_path / "scripts")
    shutil.copytree(ROOT / "zraft" / "client", tmp_path / "zraft" / "client")
    sync = tmp_path / "zraft" / "client" / "sync"
    wanted = {path.name: path.read_text() for path in sync.glob("*.py")}
    (sync / "kv.py").write_text(wanted["kv.py"] + "# by hand\n")
    (sync / "requests.py").unlink()
    (sync / "gone.py").write_text("")
    changed = ["gone.py", "kv.py", "requests.py"]

    done = run(tmp_path, "--check")
    assert done.returncode == 1
    assert [line.split()[0] for line in done.stderr.splitlines()] == [
        f"zraft/client/sync/{name}" for name in changed
    ]
    assert run(tmp_path).stdout.split() == [f"zraft/client/sync/{name}" for name in changed]
    assert {path.name: path.read_text() for path in sync.glob("*.py")} == wanted
    assert run(tmp_path, "--check").returncode == 0


def test_a_wrong_argument_is_refused() -> None:
    """It changes nothing."""
    assert run(ROOT, "--chek").returncode == 2


@pytest.mark.needs("history")
def test_git_marks_exactly_the_generated_files() -> None:
    """Reviews fold those, and must not fold what was written by hand."""
    files = sorted((ROOT / "zraft/client/sync").rglob("*.py"))
    words = ["git", "check-attr", "linguist-generated", "--", *files]
    lines = subprocess.check_output(words, cwd=ROOT, text=True).splitlines()
    marked = [file for file, line in zip(files, lines, strict=True) if line.endswith(": set")]
    assert marked == [file for file in files if file.read_text().startswith("# Generated from")]
