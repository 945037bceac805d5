"""The directory that remains of a run. `zraft dashboard export --from` reads it."""

import contextlib
import shutil
from collections.abc import Iterator
from datetime import datetime
from pathlib import Path

import msgspec

from zraft import clock
from zraft.cluster.checks.gateways import gateway_dir
from zraft.errors import ControlError
from zraft.inputs.files import read_text
from zraft.text import printable

TRACEBACK = b"Traceback (most recent call last)"
DOCUMENT_BYTES = 16 << 20


def make_directory(root: Path, title: str, seed: int | None = None) -> Path:
    """Create and return a new run directory, `<root>/<local time>-<title>[-<seed>]`."""
    root.mkdir(parents=True, exist_ok=True)
    now = datetime.fromtimestamp(clock.wall_time_ns() / 1e9).astimezone()
    name = f"{now:%Y-%m-%dT%H-%M-%S}-{title}{'' if seed is None else f'-{seed}'}"
    for number in range(1000):
        path = root / (f"{name}-{number}" if number else name)
        with contextlib.suppress(FileExistsError):
            path.mkdir(0o700)  # it gets keys and values
            return path.resolve()
    raise AssertionError("a thousand runs in one second")


@contextlib.contextmanager
def run_directory(root: Path, title: str, seed: int | None = None) -> Iterator[Path]:
    """Yield a new run directory. A run that fails before it has saved anything leaves none."""
    new_parents = [path for path in (root, *root.parents) if not path.exists()]
    directory = make_directory(root, title, seed)
    try:
        yield directory
    except BaseException:
        with contextlib.suppress(OSError):  # it is not empty
            for path in (directory, *new_parents):
                path.rmdir()
        raise


def keep_logs(cluster_directory: Path, directory: Path) -> None:
    """Copy the logs of a cluster's processes into a run directory."""
    for path in sorted(cluster_directory.glob("*/*")):
        with contextlib.suppress(FileNotFoundError):  # a running node has rotated it
            is_log = path.name.startswith(("log.jsonl", "trace.jsonl"))
            if is_log or (path.name == "err" and path.stat().st_size):
                folder = directory / "logs" / path.parent.name
                folder.mkdir(parents=True, exist_ok=True)
                shutil.copy2(path, folder / path.name)
    for path in cluster_directory.glob(f"{gateway_dir(Path(), '*')}/err*"):
        with contextlib.suppress(FileNotFoundError):
            if path.stat().st_size:
                folder = directory / "logs" / path.parents[1].name
                folder.mkdir(parents=True, exist_ok=True)
                shutil.copy2(path, folder / f"{path.parent.name}.{path.name}")


def node_bugs(directory: Path) -> list[str]:
    """Describe the exceptions in the kept logs of a run's nodes.

    A node may have been restarted after one, and a later kill then replaces its last exit.
    """
    return [
        f"{path.parent.name} raised an exception; see {path.relative_to(directory)}"
        for path in sorted(directory.glob("logs/n*/log.jsonl*"))
        if TRACEBACK in path.read_bytes()
    ]


def gateway_bugs(directory: Path) -> list[str]:
    """Describe the exceptions in the kept logs of a run's gateways.

    A gateway survives one in a call, and answers with a timeout, which any history allows.
    """
    return [
        f"an etcd gateway raised an exception; see {path.relative_to(directory)}"
        for path in sorted(directory.glob("logs/*/etcd-*.err*"))
        if TRACEBACK in path.read_bytes()
    ]


def read_document[T](path: Path, kind: type[T], what: str) -> T:
    """Read a JSON file of a run directory.

    Raises:
        ControlError: it is missing, damaged, or in the format of a later version.
    """
    try:
        text = read_text(path, what=what, limit_bytes=DOCUMENT_BYTES)
        return msgspec.json.decode(text, type=kind)
    except (msgspec.DecodeError, RecursionError) as error:
        raise ControlError(
            f"{printable(str(path))} is not {what} of a run", why=printable(str(error))
        ) from None
