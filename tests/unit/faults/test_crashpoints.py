"""Crash points: a closed list, every one in the code, and free when unused."""

from __future__ import annotations

import re
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from zraft.faults import crashpoints

ROOT = Path(__file__).parents[3]
PASSAGE = re.compile(r'crashpoints\.reach\(f?"([^"]+)"\)')


def test_the_list_and_the_code_name_the_same_points() -> None:
    """A point that is listed and nowhere passed waits for ever; no other can be armed."""
    found: set[str] = set()
    for path in (ROOT / "zraft").rglob("*.py"):
        for name in PASSAGE.findall(path.read_text(encoding="utf-8")):
            found |= {name.replace("{kind}", kind) for kind in ("vote", "entries")}
    assert found == set(crashpoints.POINTS)
    assert len(found) >= 20


def test_an_unused_point_calls_nothing() -> None:
    events = []
    sys.setprofile(lambda _frame, event, _argument: events.append(event))
    crashpoints.reach("x")
    sys.setprofile(None)
    assert events == ["call", "return", "c_call"]  # the last one ends the profile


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
