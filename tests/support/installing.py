"""Fills the virtual environments that tests make."""

import subprocess
import sys
from importlib.util import find_spec


def install(python, *wanted):
    """Install packages without compiling them, because most of their modules are never used."""
    if find_spec("uv"):  # scripts/make_venv.py has added it, unless pip has an index of its own
        words = ["uv", "pip", "install", "--python", python]
    else:
        words = ["pip", "--python", python, "install", "--no-compile"]
    subprocess.run([sys.executable, "-m", *words, "--quiet", *wanted], check=True)
