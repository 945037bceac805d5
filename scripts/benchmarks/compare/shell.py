"""Runs `zraft …` as a user does: in a process of its own."""

import subprocess
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import msgspec

from scripts.benchmarks.place import NAME, Place
from zraft.errors import SupervisorError

TIMEOUT_MS = 600_000
METER = """
import resource, subprocess, sys
code = subprocess.call(sys.argv[1:], stdout=subprocess.DEVNULL)
used = resource.getrusage(resource.RUSAGE_CHILDREN)
print(used.ru_utime + used.ru_stime, used.ru_maxrss * 1024 / 1e6)
sys.exit(code)
"""
"""A child's peak memory starts at that of its parent, so the parent has to be a small process."""


def command_line(words: Sequence[str], cluster: str = NAME) -> list[str]:
    """Return a command for the benchmark's cluster."""
    return [str(Path(sys.executable).with_name("zraft")), "-C", cluster, *words]


def type_command(
    place: Place,
    words: Sequence[str],
    timeout_ms: int = TIMEOUT_MS,
    environ: Mapping[str, str] | None = None,
) -> dict[str, Any]:
    """Run a command, and return its JSON document. `environ` replaces that of the place."""
    return msgspec.json.decode(_run(place, [], [*words, "--json"], timeout_ms, environ))


def usage(place: Place, words: Sequence[str]) -> tuple[float, float]:
    """Run a command, and return its processor time in seconds and its peak memory in MB."""
    cpu_s, peak_mb = _run(place, [sys.executable, "-S", "-c", METER], words, TIMEOUT_MS).split()
    return float(cpu_s), float(peak_mb)


def _run(
    place: Place,
    wrapper: Sequence[str],
    words: Sequence[str],
    timeout_ms: int,
    environ: Mapping[str, str] | None = None,
) -> bytes:
    try:
        return subprocess.check_output(
            [*wrapper, *command_line(words)],
            cwd=place.data,
            env=environ or place.environ(),
            stderr=subprocess.PIPE,
            timeout=timeout_ms / 1000,
        )
    except subprocess.TimeoutExpired as error:
        raise SupervisorError(f"zraft {' '.join(words)} took over {timeout_ms} ms") from error
    except subprocess.CalledProcessError as error:
        raise SupervisorError(
            f"zraft {' '.join(words)} ended with code {error.returncode}",
            why=error.stderr.decode(errors="replace").strip()[-2000:],
            exit_code=error.returncode,
        ) from error
