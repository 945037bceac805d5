"""Faults of disks and clocks on the command line: their flags, effects and losses, as text."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import Any, TypeVar

from zraft.advice import Text, suggest
from zraft.cli.durations import parse_duration_ms
from zraft.cli.output import join_and
from zraft.cluster.faults.views import FaultView
from zraft.errors import ControlError

_FACTOR = re.compile(r"(\d+(?:\.\d+)?|\.\d+) ?([xX×%]?)")

Choice = TypeVar("Choice", bound=str)
Settings = Mapping[str, Mapping[str, Any]]


def parse_choice(text: str, flag: str, choices: Sequence[Choice]) -> Choice:
    """Return the choice that `text` names; ControlError if there is none."""
    for choice in choices:
        if choice == text:
            return choice
    raise ControlError(f'{flag}: no "{text}"', why=f"possible values: {', '.join(choices)}")


def parse_clock_rate(text: str) -> float:
    """Return the factor in `--rate 1.5`, `1.5x` or `150%`."""
    if (match := _FACTOR.fullmatch(text.strip())) is None:
        raise ControlError(
            f'--rate: "{text}" is not the rate of a clock',
            why="it is a factor above 0, and 1 is a sound clock",
            try_="--rate 1.5   or   --rate 0.5",
        )
    return float(match[1]) / (100 if match[2] == "%" else 1)


def parse_jump_ms(text: str) -> int:
    """Return the milliseconds in `--jump 10s` or `--jump -10s`."""
    sign = text[:1] if text.startswith(("+", "-")) else ""
    jump_ms = parse_duration_ms(text.removeprefix(sign), "--jump")
    return -jump_ms if sign == "-" else jump_ms


def explain_node_fault(fault: FaultView, leader: str | None, settings: Settings) -> Sequence[Text]:
    """Return what to expect of the cluster under a fault of disks or clocks."""
    match fault.kind:
        case "disk-slow":
            return _slow(fault, leader, settings.get("timing", {}).get("election_min_ms", 150))
        case "clock":
            return _clock(fault, has_lease_reads=settings.get("reads", {}).get("lease", False))
        case "track-writes":
            return [
                "each sync takes 10ms longer, and a crash point cuts the power",
                "cut it yourself: " + suggest("node kill", ",".join(fault.nodes), power_cut=True),
            ]
        case _ if fault.on == ["read"]:
            return ["a node reads its disk only to start, and to send or load a snapshot"]
        case _:
            return [
                "a node stops when it cannot make its log durable, and never retries",
                "it starts again when the fault is healed",
            ]


def _slow(fault: FaultView, leader: str | None, election_min_ms: int) -> list[str]:
    lines = [f"{join_and(fault.nodes)} cannot send or answer anything during the delay"]
    if leader not in fault.nodes:
        lines.append("writes are slower only if a majority needs these nodes")
    elif fault.delay_ms + fault.jitter_ms < election_min_ms:
        lines.append(f"every write waits for the disk of leader {leader}")
    else:
        lines.append(
            f"that exceeds the shortest election timeout ({election_min_ms}ms): "
            f"expect the next write to cost {leader} its leadership"
        )
        if len(fault.nodes) > 1:
            lines.append("if no majority is fast, the election timeouts grow until a leader lasts")
    return lines


def _clock(fault: FaultView, *, has_lease_reads: bool) -> list[str]:
    if fault.only == "wall":
        return ["Raft ignores the wall clock; only the dates that your classes get will change"]
    lines = []
    if fault.jump_ms < 0:
        lines.append("only the wall clock jumps back; the clock of the timers never does")
    if fault.clock_rate > 1 or fault.jump_ms > 0:
        lines.append("timers fire early; as a leader, such a node ends leases and locks early")
    if fault.clock_rate < 1:
        lines.append("timers fire late; as a leader, such a node may miss heartbeats")
    if has_lease_reads:
        lines.append("reads.lease is on: beyond reads.clock_drift_percent, reads can be stale")
    else:
        lines.append("reads and writes stay linearizable, and fencing tokens stay in order")
    return lines
