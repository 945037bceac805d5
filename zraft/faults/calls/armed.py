"""The faults of calls that are in force, as a gateway or a node reads them from `faults.json`.

A process reads the file before it serves its first call, and again when the supervisor tells it to:
a node with each list of faults, a gateway by `REREAD_SIGNAL`.
"""

import os
import signal
from pathlib import Path

import msgspec

from zraft import clock
from zraft.protocol.node import FaultRule
from zraft.system import processes

REREAD_SIGNAL = signal.SIGURG
"""Ignored by default, so it harms neither a gateway that is starting nor an older one."""


def calls_dir(supervisor_dir: Path) -> Path:
    """Return the directory of the counters and the records."""
    return supervisor_dir / "calls"


class Armed(msgspec.Struct, frozen=True):
    """The fields of the supervisor's `faults.json` that concern calls."""

    boot_id: str = ""
    pid: int = 0  # the supervisor's
    call_faults: list[FaultRule] = []
    owned_call_faults: list[FaultRule] = []  # they end with their owner, and so with the supervisor
    records_calls: bool = False

    @property
    def is_on(self) -> bool:
        """Whether calls have to pass the interceptor."""
        return self.records_calls or bool(self.call_faults or self.owned_call_faults)

    def rules(self) -> list[FaultRule]:
        """Return the faults that have not ended since the file was read."""
        owned = self.owned_call_faults if self.owned_call_faults and _exists(self.pid) else []
        host_ms = clock.host_now_ms()
        return [rule for rule in (*self.call_faults, *owned) if not rule.is_over(host_ms)]


def read_armed(supervisor_dir: Path) -> Armed:
    """Return what is in force: nothing, if the file is unreadable or from before the last boot."""
    try:
        armed = msgspec.json.decode((supervisor_dir / "faults.json").read_bytes(), type=Armed)
    except OSError, msgspec.MsgspecError, UnicodeDecodeError:
        return Armed()
    return armed if armed.is_on and armed.boot_id == processes.boot_id() else Armed()


def _exists(pid: int) -> bool:
    try:
        os.kill(pid, 0)
    except OSError:
        return False
    return True
