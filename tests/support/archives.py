"""Unpacks archives."""

import subprocess
from pathlib import Path


def untar(archive: bytes, directory: Path) -> None:
    directory.mkdir(parents=True, exist_ok=True)
    words = ["tar", "--no-same-owner", "--no-same-permissions", "-xf", "-"]
    subprocess.run(words, input=archive, cwd=directory, check=True)
