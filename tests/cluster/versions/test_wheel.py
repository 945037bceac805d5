"""The wheel is complete: installed into an environment of its own, away from the checkout."""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from zraft import __version__

pytestmark = [pytest.mark.cluster, pytest.mark.thorough, pytest.mark.timeout(300)]

ROOT = Path(__file__).parents[3]


@pytest.fixture
def home() -> Iterator[Path]:
    """A directory with a short path, outside the checkout."""
    with tempfile.TemporaryDirectory(prefix="zraft-") as name:
        yield Path(name)


def test_a_cluster_runs_from_the_wheel(home: Path) -> None:
    """Nothing that a node, a supervisor or a command needs is in the checkout only."""
    environ = {**os.environ, "ZRAFT_HOME": str(home / "state"), "XDG_RUNTIME_DIR": str(home)}

    def run(*command: str | Path) -> str:
        done = subprocess.run(
            command, cwd=home, env=environ, capture_output=True, text=True, check=False
        )
        assert done.returncode == 0, f"{command}\n{done.stdout}{done.stderr}"
        return done.stdout

    run(ROOT / "scripts" / "wheel", home)
    (wheel,) = home.glob("zraft-*.whl")
    run(sys.executable, "-m", "venv", "--without-pip", home / "venv")
    pip = [sys.executable, "-m", "pip", "--python", str(home / "venv")]
    run(*pip, "install", "--quiet", "--no-compile", f"{wheel}[web,etcd]")

    zraft = home / "venv" / "bin" / "zraft"
    assert run(zraft, "version").startswith(f"zraft {__version__}\n")
    here = run(ROOT / "scripts" / "zraft", "explain", "--json")
    assert run(zraft, "explain", "--json") == here, "docs/concepts is in the wheel"
    run(zraft, "cluster", "up", "-n", "3", "--etcd", "0")
    try:
        run(zraft, "kv", "put", "hello", "world")
        assert run(zraft, "kv", "get", "hello") == "world\n"
    finally:
        run(zraft, "cluster", "down", "--purge", "--yes")
