"""Unpacks archives on every Python that zraft supports."""

import subprocess
from pathlib import Path


def untar(archive: bytes, directory: Path) -> None:
    """`tarfile` is unsafe without a filter, and Debian 12's Python 3.11.2 has no filters."""
    directory.mkdir(parents=True, exist_ok=True)
    words = ["tar", "--no-same-owner", "--no-same-permissions", "-xf", "-"]
    subprocess.run(words, input=archive, cwd=directory, check=True)
