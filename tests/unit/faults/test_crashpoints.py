"""Crash points: a closed list, every one in the code, and free when unused."""

from __future__ import annotations

import re
import signal
import subprocess
import sys
import timeit
from pathlib import Path

import pytest

from zraft.faults import crashpoints

ROOT = Path(__file__).parents[3]
PASSAGE = re.compile(r'crashpoints\.reach\(f?"([^"]+)"\)')
FREE_NS = 500  # a call that compares takes about 50; anything that looks something up takes more


def test_the_list_and_the_code_name_the_same_points() -> None:
    """A point that is listed and nowhere passed waits for ever; no other can be armed."""
    found: set[str] = set()
    for path in (ROOT / "zraft").rglob("*.py"):
        for name in PASSAGE.findall(path.read_text(encoding="utf-8")):
            found |= {name.replace("{kind}", kind) for kind in ("vote", "entries")}
    assert found == set(crashpoints.POINTS)
    assert len(found) >= 20


def test_an_unused_point_costs_next_to_nothing() -> None:
    """One comparison, in nanoseconds, best of several."""
    count = 100_000
    passed = timeit.repeat(
        "crashpoints.reach('x')",
        globals={"crashpoints": crashpoints},
        number=count,
        repeat=7,
    )
    assert min(passed) / count * 1e9 < FREE_NS


def test_only_the_armed_point_kills() -> None:
    """Passing another point does nothing; at the armed one the process dies by SIGKILL, saying so
    in its err file and doing nothing after it."""
    program = (
        "from zraft.faults import crashpoints\n"
        "crashpoints.arm('flush.sent')\n"
        "crashpoints.reach('flush.advanced')\n"
        "print('alive', flush=True)\n"
        "crashpoints.reach('flush.sent')\n"
        "print('not dead', flush=True)\n"
    )
    done = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, check=False, timeout=30
    )
    assert (done.returncode, done.stdout) == (-signal.SIGKILL, "alive\n")
    assert done.stderr.startswith("crash point flush.sent: ")


def test_an_unknown_point_can_not_be_armed() -> None:
    """A misspelt name is refused; an empty one disarms."""
    with pytest.raises(KeyError):
        crashpoints.arm("flush.snet")
    crashpoints.arm("flush.sent")
    crashpoints.arm("")
    assert crashpoints.armed == ""
