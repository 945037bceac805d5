"""Scans the copy of a database in a child process, because SQLite's check has no steps.

python -m zraft.node.scanning DIRECTORY PARENT      prints the `Finding` as JSON
"""

import os
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import msgspec

from zraft.machine.base import Steps
from zraft.machine.database.scans import Finding, scan_copy
from zraft.system.processes import cpu_ticks
from zraft.system.signals import end_with_parent, reset_inherited


def scan_in_child(directory: Path, on_progress: Callable[[], None]) -> Steps[Finding]:
    """Implement `Scanner`. The scan advances for as long as the child uses the CPU."""
    words = [sys.executable, "-P", "-m", "zraft.node.scanning", str(directory), str(os.getpid())]
    # The child prints less than a pipe holds, so it never waits for this process.
    with subprocess.Popen(words, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE) as child:
        try:
            seen_ticks = 0
            while child.poll() is None:
                if (ticks := cpu_ticks(child.pid)) > seen_ticks:
                    seen_ticks = ticks
                    on_progress()
                yield
        finally:
            child.kill()
        output, _ = child.communicate()
    try:
        return msgspec.json.decode(output, type=Finding)
    except msgspec.DecodeError:
        raise OSError(f"the scan ended with exit code {child.returncode}") from None


def _main(directory: str, parent: str) -> None:
    reset_inherited()
    if not end_with_parent(int(parent)):
        return
    try:
        finding = scan_copy(Path(directory))
    except OSError as error:
        sys.exit(f"cannot scan the tables in {directory}: {error}")
    sys.stdout.buffer.write(msgspec.json.encode(finding))


if __name__ == "__main__":
    _main(*sys.argv[1:])
