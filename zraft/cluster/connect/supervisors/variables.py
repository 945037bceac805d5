"""The environment variables with which a supervisor starts, and which its nodes inherit."""

import os
import site
import sysconfig
from collections.abc import Mapping
from importlib.util import find_spec
from pathlib import Path

lazy import psutil

from zraft.cluster.connect.supervisors.record import recorded_config
from zraft.config import Machine
from zraft.errors import ZraftError
from zraft.topology.paths import read_cluster_file

_OF_INSTALLATION = ("PYTHON", "LD_", "DYLD_", "XDG_", "ZRAFT_")


def child_environment(environ: Mapping[str, str]) -> dict[str, str]:
    """Return an environment in which a child imports the same zraft, in any working directory.

    PYTHONPATH and ZRAFT_ACCESS_FILE are made absolute. A checkout that is not installed is added;
    the directories of installed packages are not, they are found anyway.
    """
    if access_file := environ.get("ZRAFT_ACCESS_FILE"):
        environ = {**environ, "ZRAFT_ACCESS_FILE": str(Path(access_file).absolute())}
    given = environ.get("PYTHONPATH", "")
    entries = [str(Path(entry).absolute()) for entry in given.split(os.pathsep) if entry]
    known = {sysconfig.get_path(name) for name in ("purelib", "platlib", "stdlib")}
    known.update(site.getsitepackages())
    for package in ("zraft", "zraft_supervisor"):
        spec = find_spec(package)
        if spec is not None and spec.origin is not None:
            root = str(Path(spec.origin).parent.parent)
            if root not in known and root not in entries:
                entries.append(root)
    return {**environ, "PYTHONPATH": os.pathsep.join(entries)} if entries else dict(environ)


def variables_to_keep(directory: Path, pid: int, environ: Mapping[str, str]) -> dict[str, str]:
    """Return a supervisor's variables that `environ` lacks, if results may depend on them."""
    try:
        if recorded_config(read_cluster_file(directory)).machine == Machine():
            return {}
        theirs = psutil.Process(pid).environ()
    except ZraftError, psutil.Error:
        return {}
    lacking = sorted(theirs.keys() - environ.keys())
    return {name: theirs[name] for name in lacking if not is_of_installation(name)}


def is_of_installation(name: str) -> bool:
    """Return whether a variable says where Python, zraft or its clusters are."""
    return name.startswith(_OF_INSTALLATION) and name != "ZRAFT_BUILD_TAG"
