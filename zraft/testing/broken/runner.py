"""Runs one schedule on a cluster of its own, and checks the history.

The checker gets only what the clients saw, as in any `check run`. The run's directory has the same
form too, so `zraft dashboard export --from` opens it at the violation.
"""

import os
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
from zraft.testing.broken.schedules import SCHEDULES
from zraft.testing.broken.stage import NAMES, SETTINGS, STEP_MS, Stage, Step
from zraft.testing.checker.history import write_history
from zraft.testing.checker.linearizability import CheckResult, check_history
from zraft.testing.live.runner import HISTORY, NAME, crashes_of, private_home

MARK_SYNC_MS = 3_600_000
"""For the periodic saves of the end mark and the watermarks, which would race with a schedule.

A stall must catch the sync that the bug overtakes. And a node that has saved its commit point stops
at a second leader of its term, before a client can see the bug.
"""

_MODULE = """\
import sys
from importlib.machinery import PathFinder
from importlib.util import module_from_spec

hidden = PathFinder.find_spec(__name__, [path for path in sys.path if path != {here!r}])
if hidden is not None:  # the installation's own module of this name
    hidden.loader.exec_module(module_from_spec(hidden))

if "zraft.node" in sys.orig_argv and any(word.startswith({below!r}) for word in sys.orig_argv):
    try:
        from zraft.node import end_mark
        from zraft.node.server.members import rollbacks
        from zraft.testing.planted_bugs.catalog import plant

        plant({bug!r})
        end_mark.SYNC_EVERY_MS = rollbacks.SHARE_MS = {mark_sync_ms}
    except Exception as error:  # Python would only print it, and start a sound node
        raise SystemExit(f"the bug was not planted: {{error!r}}") from error
"""


def with_bug(bug: str, base: Path, environ: Mapping[str, str]) -> dict[str, str]:
    """Return an environment in which the nodes with a directory below `base` have this bug.

    The node program has no option for that, and must never get one. Instead, the run writes a
    `sitecustomize` module into its temporary directory, which Python imports before the program.
    The module patches only nodes whose data is in that directory too, and is deleted with it.
    """
    here = base.resolve() / "bug"
    here.mkdir(mode=0o700)
    below = f"{here.parent}{os.sep}"
    source = _MODULE.format(bug=bug, here=str(here), below=below, mark_sync_ms=MARK_SYNC_MS)
    (here / "sitecustomize.py").write_text(source, encoding="utf-8")
    entries = filter(None, (str(here), environ.get("PYTHONPATH")))
    return {**environ, "PYTHONPATH": os.pathsep.join(entries)}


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
