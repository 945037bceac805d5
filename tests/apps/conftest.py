"""An environment with the libraries of real applications, and a project that runs in it."""

import fcntl
import sys
import venv
from hashlib import sha256
from pathlib import Path

import pytest

from tests.cluster.supervised import home
from tests.releases.programs import ROOT
from tests.support.installing import install
from tests.support.shops import ShopProject

REQUIREMENTS = Path(__file__).with_name("requirements.txt")


@pytest.fixture(scope="session")
def python():
    """Return the environment's Python. It has this zraft, and none of the tools for tests."""
    path = ROOT / "build/apps"
    path.parent.mkdir(exist_ok=True)
    inputs = REQUIREMENTS.read_text(), (ROOT / "pyproject.toml").read_text(), sys.version, ROOT
    stamp = path / sha256(repr(inputs).encode()).hexdigest()
    with path.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not stamp.exists():
            venv.create(path, symlinks=True)
            install(path / "bin/python", "-r", REQUIREMENTS, "-e", ROOT)
            stamp.touch()
    return str(path / "bin/python")


@pytest.fixture
def project(python):
    with home() as place:
        yield ShopProject(place, python)
