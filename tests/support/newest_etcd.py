"""The etcd that `scripts/newest-etcd` unpacks. Tests and benchmarks prefer it to any other."""

import os
import shutil
import subprocess
from pathlib import Path

DIRECTORY = Path(__file__).parents[2] / "build" / "etcd"


def prefer() -> None:
    """Put its programs first on the PATH, if they are there."""
    first = f"{DIRECTORY}{os.pathsep}"
    if (DIRECTORY / "etcd").exists() and not os.environ["PATH"].startswith(first):
        os.environ["PATH"] = first + os.environ["PATH"]


def version() -> str | None:
    """Return the version of the etcd on the PATH, such as "3.5.30"; None if there is none."""
    if not shutil.which("etcd"):
        return None
    return subprocess.check_output(["etcd", "--version"], text=True).splitlines()[0].split()[-1]
