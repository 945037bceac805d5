"""Runs one schedule on a cluster of its own, and checks the history.

The checker gets only what the clients saw, as in any `check run`. The run's directory has the same
form too, so `zraft dashboard export --from` opens it at the violation.
"""

from collections.abc import Callable, Mapping
from contextlib import closing
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import msgspec

from zraft.cluster.control import Cluster, UpEvent, UpSpec
from zraft.config import Config, to_jsonable
from zraft.errors import NotRunning, Unavailable
from zraft.protocol.node import Campaign
from zraft.testing.broken.planting import with_bug
from zraft.testing.broken.schedules import SCHEDULES
from zraft.testing.broken.stage import NAMES, SETTINGS, STEP_MS, Stage, Step
from zraft.testing.checker.history import write_history
from zraft.testing.checker.linearizability import CheckResult, check_history
from zraft.testing.live.runner import HISTORY, NAME, crashes_of, private_home


@dataclass(slots=True)
class BrokenResult:
    """The result of a schedule. `shortfalls` lists the reasons why it is inconclusive, if any."""

    bug: str
    is_control: bool
    check: CheckResult
    shortfalls: list[str]
    crashes: list[str]

    @property
    def is_caught(self) -> bool:
        """Whether the nodes had the bug, and the checker found a violation."""
        return not self.is_control and self.check.verdict == "not-linearizable"


def run_broken(
    bug: str,
    directory: Path,
    environ: Mapping[str, str],
    tell: Callable[[Step], None],
    *,
    is_control: bool = False,
) -> BrokenResult:
    """Play the schedule of a bug, and save the run in `directory`, which must exist and be empty.

    With `is_control`, the nodes do not have the bug.

    Raises:
        SupervisorError: the cluster did not come up, or a node did not start again.
    """
    shortfalls = []
    with private_home(directory, environ) as (base, sound):
        variables = sound if is_control else with_bug(bug, base, sound)
        settings = to_jsonable(msgspec.convert(SETTINGS, Config))
        spec = UpSpec(name=NAME, nodes=len(NAMES), settings=settings, owned=True)
        Cluster.up(spec, variables, partial(_elect_the_first, variables))
        with closing(Cluster.open(NAME, variables)) as cluster:
            stage = Stage(cluster, variables, tell, has_bug=not is_control)
            try:
                SCHEDULES[bug].play(stage)
            except (NotRunning, Unavailable) as error:
                shortfalls.append(f"the schedule stopped early: {error.what}")
            crashes = crashes_of(cluster.table())
            cluster.statuses()  # which makes the nodes write the log lines that they have buffered
            cluster.down(now=True)  # a leader that is cut off could not hand over
    operations = stage.recording.operations
    write_history(directory / HISTORY, operations)
    result = BrokenResult(bug, is_control, check_history(operations), shortfalls, crashes)
    if not (is_control or result.is_caught):
        shortfalls.append("the clients saw nothing wrong, although the nodes had the bug")
    (directory / "run.json").write_bytes(msgspec.json.encode(_summary(result)))
    return result


def _elect_the_first(environ: Mapping[str, str], event: UpEvent) -> None:
    """Start the first election, which `up` waits for and no timer starts."""
    if event.kind == "ready" and event.name == NAMES[0]:
        with closing(Cluster.open(NAME, environ)) as cluster:
            cluster.ask(event.name, Campaign(), timeout_ms=STEP_MS)


def _summary(result: BrokenResult) -> dict[str, object]:
    return {
        "bug": result.bug,
        "control": result.is_control,
        "verdict": result.check.verdict,
        "not_linearizable": result.check.not_linearizable,
        "shortfalls": result.shortfalls,
        "crashes": result.crashes,
    }
