"""What all node faults share: their limits, their description, and their state in a node.

A node fault acts on the disk or the clocks of some nodes, and a link fault between nodes. The
supervisor holds both in one registry.
"""

import random
import re
from dataclasses import dataclass
from typing import Final

from zraft.advice import suggest
from zraft.errors import ControlError, StorageError
from zraft.protocol.node import MAX_CLOCK_RATE, FaultKind, FaultRule, FaultSpec
lazy from zraft.protocol.supervisor import LastExit

MAX_DISK_DELAY_MS: Final = 60_000
MAX_JUMP_MS: Final = 100 * 86_400_000

LEASE_MS: Final = 2_000
"""How long a node keeps a script's fault that the supervisor does not renew."""

INJECTED: Final = "injected by fault"
"""What tells the error of a disk fault from a real one. The fault's id follows."""

AT_START: Final = "ZRAFT_FAULTS_AT_START"
"""The variable in which a new process gets its disk faults, as JSON, so that they act on its
recovery too."""

RECORD: Final = "ZRAFT_FAULTS_RECORD"
"""The variable with the path of the supervisor's `faults.json`. A node that waits for its slow disk
receives no messages, so it reads there whether the fault has been healed."""

COUNTED: Final[dict[FaultKind, str]] = {
    "disk-slow": "delayed",
    "disk-full": "failed",
    "disk-error": "failed",
    "disk-rot": "flipped",
    "track-writes": "tracked",
    "clock": "applied",
}
"""What the hits of each kind are: operations of the disk, bits, or processes with wrong clocks."""


@dataclass(slots=True)
class NodeFault:
    """A node fault that is in force in this process."""

    rule: FaultRule
    random: random.Random
    hits: int = 0
    is_healed: bool = False  # the list of faults that says so has not arrived yet

    def left_ms(self, host_ms: int) -> int | None:
        """Return the time until the fault ends; None if it lasts until it is healed."""
        return None if self.rule.until_ms is None else max(0, self.rule.until_ms - host_ms)


def parameters(fault: FaultSpec) -> str:
    """Return the numbers of a node fault: `400±50ms on sync`, `rate 1.5 jump +10s`."""
    words = []
    if fault.kind == "disk-slow":
        words.append(f"{fault.delay_ms}{f'±{fault.jitter_ms}' if fault.jitter_ms else ''}ms")
    if fault.kind in {"disk-slow", "disk-error"}:
        words.append(f"on {','.join(fault.on)}")
    if fault.rate < 1:
        words.append(f"{100 * fault.rate:g}%")
    if fault.clock_rate != 1:
        words.append(f"rate {fault.clock_rate:g}")
    if fault.jump_ms:
        words.append(f"jump {fault.jump_ms / 1000:+.10g}s")
    if fault.only is not None:
        words.append(f"{fault.only} only")
    return " ".join(words)


def describe(fault: FaultSpec) -> str:
    """Return a node fault for the log: `disk-slow n2 400ms on sync`."""
    return f"{fault.kind} {','.join(fault.nodes)} {parameters(fault)}".rstrip()


def stopping_fault(last: LastExit) -> str | None:
    """Return the id of the disk fault on whose error a process has stopped, if any."""
    found = re.search(rf"\({INJECTED} (\S+)\)", last.stderr_tail)
    return found[1] if found and last.code == StorageError.exit_code else None


def check_node_fault(fault: FaultSpec) -> None:
    """Validate a node fault.

    Raises:
        ControlError: it names no node, would change nothing, or is beyond a limit (exit 2).
    """
    if not fault.nodes:
        raise ControlError(f"{fault.kind} needs at least one node", try_=suggest("node list"))
    if fault.kind == "disk-rot":
        raise ControlError("rot cannot be put on a running node", try_=suggest("fault disk-rot n1"))
    if not 0 < fault.rate <= 1:
        raise ControlError(f"a rate of {fault.rate} is impossible", why="it is above 0, up to 1")
    if fault.kind == "clock":
        _check_clock(fault)
    elif fault.kind != "track-writes" and not fault.on:
        raise ControlError(f"{fault.kind} needs an operation", why="these are read, write, sync")
    elif fault.kind == "disk-slow" and not (
        1 <= fault.delay_ms <= MAX_DISK_DELAY_MS and 0 <= fault.jitter_ms <= MAX_DISK_DELAY_MS
    ):
        raise ControlError(
            f"a disk delay of {fault.delay_ms} ± {fault.jitter_ms} ms is impossible",
            why=f"the delay is at least 1 ms, and each is at most {MAX_DISK_DELAY_MS} ms",
        )


def _check_clock(fault: FaultSpec) -> None:
    if not 1 / MAX_CLOCK_RATE <= fault.clock_rate <= MAX_CLOCK_RATE:
        raise ControlError(
            f"a clock rate of {fault.clock_rate:g} is impossible",
            why=f"it is from {1 / MAX_CLOCK_RATE:g} to {MAX_CLOCK_RATE}, and 1 is a sound clock",
        )
    if abs(fault.jump_ms) > MAX_JUMP_MS:
        raise ControlError(f"a jump of {fault.jump_ms} ms is too far", why="the limit is 100 days")
    if fault.clock_rate == 1 and not fault.jump_ms:
        raise ControlError(
            "that changes no clock",
            why="a clock fault needs a rate other than 1, or a jump",
            try_=(suggest("fault clock n2 --rate 1.5"), suggest("fault clock n2 --jump 10s")),
        )
    if fault.jump_ms < 0 and fault.only == "loop":
        raise ControlError(
            "the loop's clock cannot jump back",
            why="it is monotonic on every real machine",
            try_="slow it down instead: --rate 0.1",
        )
