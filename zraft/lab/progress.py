"""Which lessons you have finished: `lab.json` in the directory that holds your clusters."""

from collections.abc import Mapping
from pathlib import Path

import msgspec

from zraft.system.filesystem import replacing
from zraft.topology.paths import state_root


class LabProgress(msgspec.Struct, frozen=True):
    """The names of finished lessons, in the order in which you finished them."""

    done: list[str] = []


def read_progress(environ: Mapping[str, str]) -> LabProgress:
    """Return what was recorded; nothing if there is no such file, or if it is not readable."""
    try:
        return msgspec.json.decode(_path(environ).read_bytes(), type=LabProgress)
    except OSError, msgspec.MsgspecError:
        return LabProgress()


def add_done(name: str, environ: Mapping[str, str]) -> LabProgress:
    """Record a finished lesson."""
    before = read_progress(environ)
    if name in before.done:
        return before
    now = LabProgress([*before.done, name])
    path = _path(environ)
    path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
    with replacing(path, sync="content", temporary=f"{path.name}.*.tmp") as write:
        write(msgspec.json.encode(now))
    return now


def _path(environ: Mapping[str, str]) -> Path:
    return state_root(environ) / "lab.json"
