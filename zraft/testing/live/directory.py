"""The directory that remains of a run. `zraft dashboard export --from` reads it."""

from __future__ import annotations

import contextlib
import shutil
from collections.abc import Iterator
from datetime import datetime
from pathlib import Path

from zraft import clock


def make_directory(root: Path, title: str, seed: int | None = None) -> Path:
    """Create and return a new run directory, `<root>/<local time>-<title>[-<seed>]`."""
    root.mkdir(parents=True, exist_ok=True)
    now = datetime.fromtimestamp(clock.wall_time_ns() / 1e9).astimezone()
    name = f"{now:%Y-%m-%dT%H-%M-%S}-{title}{'' if seed is None else f'-{seed}'}"
    for number in range(1000):
        path = root / (f"{name}-{number}" if number else name)
        with contextlib.suppress(FileExistsError):
            path.mkdir()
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
