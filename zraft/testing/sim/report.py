"""The outcome of a seed as JSON or as text."""

from typing import Any

from zraft.testing.sim.features import PLAIN
from zraft.testing.sim.marks import ENDINGS
from zraft.testing.sim.runner import Outcome


def to_document(outcome: Outcome) -> dict[str, Any]:
    """Return an outcome as `--json` prints it."""
    return outcome.document() | {"replay": outcome.replay}


def summary(outcome: Outcome) -> list[str]:
    """Return a short text report of an outcome."""
    sign = "✗" if outcome.violations else "✓"
    faults = sum(outcome.faults.values())
    simulated_ms, elapsed_ms = outcome.simulated_ms, outcome.elapsed_ms
    lines = [
        f"{sign} seed {outcome.seed}: {simulated_ms} simulated ms in {elapsed_ms} ms",
        f"  {outcome.events} events, {outcome.operations} operations, {faults} faults",
        f"  world: {','.join(outcome.features) or PLAIN}",
        f"  trace hash {outcome.trace_hash}",
    ]
    lines += [f"  ended early: {why}" for mark, why in ENDINGS.items() if mark in outcome.marks]
    lines += [f"  {violation}" for violation in outcome.violations]
    if outcome.violations:
        lines.append(f"  replay: {outcome.replay}")
    if outcome.violations and not (outcome.machine or outcome.world):
        page = f"{outcome.seed}.html"
        lines.append(f"  see it: zraft dashboard export {page} --from {outcome.arguments}")
    return lines
