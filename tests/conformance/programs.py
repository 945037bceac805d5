"""The programs under test. Those on the PATH are used; the others go to build/conformance."""

import gzip
import os
import shutil
import sys
from collections.abc import Callable
from pathlib import Path

from scripts.benchmarks.command import tell
from tests.conformance.processes import Command, attempt
from tests.support.archives import untar
from zraft.errors import ConfigError

HOME = Path(__file__).parents[2] / "build" / "conformance"
AETCD = "1.0.0"
KUBERNETES = "1.34"
PATRONI = "4.1"
INSTALL_TIMEOUT_S = 1800
PIP = (sys.executable, "-m", "pip", "--disable-pip-version-check", "--no-input", "--quiet")


def etcd() -> None:
    """Put etcd on the PATH."""
    _from_debian("etcd-server", "etcd")


def etcdctl() -> None:
    """Put etcdctl on the PATH."""
    _from_debian("etcd-client", "etcdctl")


def kubernetes() -> None:
    """Put kube-apiserver, kube-controller-manager and kubectl on the PATH."""
    if not all(map(shutil.which, ("kube-apiserver", "kube-controller-manager", "kubectl"))):
        packages = [f"kubernetes-{part}={KUBERNETES}" for part in ("server", "client", "node")]
        _from_conda_forge(f"kubernetes-{KUBERNETES}", packages)


def postgresql() -> Path:
    """Return the directory of PostgreSQL's programs. Debian keeps them off the PATH."""
    if not shutil.which("initdb"):
        if debian := sorted(Path("/usr/lib/postgresql").glob("*/bin/initdb")):
            return debian[-1].parent
        _from_conda_forge("postgresql", ["postgresql"])
    return Path(shutil.which("initdb")).resolve().parent


def patroni() -> Path:
    """Return the directory of patroni and patronictl."""
    if found := shutil.which("patroni"):
        return Path(found).parent
    # Root runs Patroni as another user, who may be unable to read root's own Python.
    python = os.geteuid() == 0 and shutil.which("python3", path=os.defpath)
    packages = [f"patroni[etcd3,psycopg3]=={PATRONI}.*"]
    return _from_pypi(f"patroni-{PATRONI}", packages, python or sys.executable)


def aetcd() -> tuple[Path, Path]:
    """Return a Python that can run aetcd's tests, and the source directory that has them."""

    def unpack(directory: Path) -> None:
        _run([*PIP, "download", "--no-deps", "--no-binary=aetcd", f"aetcd=={AETCD}"], directory)
        untar(gzip.decompress((directory / f"aetcd-{AETCD}.tar.gz").read_bytes()), directory)

    packages = [f"aetcd=={AETCD}", "pytest-asyncio==1.3.0", "pytest-mock"]
    python = _from_pypi(f"aetcd-{AETCD}", packages, sys.executable) / "python"
    return python, _installed(f"aetcd-{AETCD}-source", unpack) / f"aetcd-{AETCD}"


def _from_debian(package: str, program: str) -> None:
    """Unpack a package without installing it, so that no service starts."""

    def unpack(directory: Path) -> None:
        _require("apt-get", f"put {program} on the PATH")
        _run(["apt-get", "download", "-qq", package], directory)
        _run(["dpkg-deb", "--extract", *directory.glob("*.deb"), "."], directory)

    if not shutil.which(program):
        _add_to_path(_installed(package, unpack) / "usr" / "bin")


def _from_conda_forge(name: str, packages: list[str]) -> None:
    def create(directory: Path) -> None:
        _require("micromamba", f"install micromamba, or put the programs of {name} on the PATH")
        command = ["micromamba", "create", "--yes", "--quiet", "--prefix", directory / "env"]
        command += ["--root-prefix", HOME / "micromamba"]
        _run([*command, "--override-channels", "--channel", "conda-forge", *packages], directory)

    _add_to_path(_installed(name, create) / "env" / "bin")


def _from_pypi(name: str, packages: list[str], python: str) -> Path:
    def create(directory: Path) -> None:
        _run([python, "-m", "venv", "--without-pip", "."], directory)
        _run([*PIP, "--python", directory / "bin" / "python", "install", *packages], directory)

    return _installed(name, create) / "bin"


def _installed(name: str, install: Callable[[Path], None]) -> Path:
    """Return a directory that `install` has filled, now or in an earlier run."""
    directory = HOME / name
    stamp = directory / "installed"
    if not stamp.exists():
        tell(f"installing {name} in {directory}")
        shutil.rmtree(directory, ignore_errors=True)
        directory.mkdir(parents=True)
        install(directory)
        stamp.touch()
    return directory


def _add_to_path(directory: Path) -> None:
    os.environ["PATH"] = f"{directory}{os.pathsep}{os.environ['PATH']}"


def _require(installer: str, advice: str) -> None:
    if not shutil.which(installer):
        raise ConfigError("a program is missing", why=f"there is no {installer}", try_=advice)


def _run(command: Command, directory: Path) -> None:
    done = attempt(command, cwd=directory, timeout=INSTALL_TIMEOUT_S)
    if done.returncode:
        raise ConfigError(
            f"{directory.name} could not be installed",
            why=f"{' '.join(map(str, command))}: {done.stderr.strip()[-1000:]}",
            try_="check the network; for a package of Debian, run apt-get update",
        )
