"""Plays the stages, and decides what their runs prove."""

import shutil
import tempfile
from collections.abc import Iterator
from contextlib import closing
from enum import StrEnum
from pathlib import Path
from typing import NamedTuple

from zraft.lab.exercises.wording import Text
from zraft.lab.judge.cluster import Cluster
from zraft.lab.judge.dialect import Append, AppendReply, Numbering
from zraft.lab.judge.director import Director, Knowledge
from zraft.lab.judge.entries import Entries
from zraft.lab.judge.faults import Broken, Fault, NotReached, Stalled, fault, rules, say
from zraft.lab.judge.program import Command
from zraft.lab.judge.record import Event, Killed, Message, Started
from zraft.lab.judge.scenes.surveys import measure, survey
from zraft.lab.judge.stages import Scene, Stage

ATTEMPTS = 3
SHOWN_FOLLOWERS = 2
# Many mistakes break these in the end.
_GENERAL = ("linearizability", "progress", "requests", "commit-advance")


class Verdict(StrEnum):
    """What a stage has shown."""

    PASSED = "passed"
    FAILED = "failed"
    INCONCLUSIVE = "inconclusive"


class Run(NamedTuple):
    """One play of a scene. Its directory has the nodes' stderr, until the next stage begins."""

    verdict: Verdict
    names: list[str]
    record: list[Event]
    entries: Entries
    directory: Path
    fault: Fault | None = None
    missed: Text | None = None
    may_be_luck: bool = False
    numbering: Numbering = Numbering()

    def until_proof(self) -> list[Event]:
        """Return the record, up to the last message that proves the fault."""
        if self.fault is None or self.may_be_luck or not self.fault.evidence:
            return self.record
        return self.record[: self.fault.evidence[-1].position + 1]


class Judge:
    """Takes one program through stages."""

    def __init__(self, command: Command, seed: int, directory: Path) -> None:
        self.knowledge = Knowledge(seed)
        self._command = command
        self._directory = directory
        self._is_surveyed = False

    def play(self, stage: Stage) -> Run:
        """Return the run that decides a stage: a failed one, an inconclusive one, or the last."""
        shutil.rmtree(self._directory, ignore_errors=True)
        self._directory.mkdir()
        if stage.name != "election" and not self._is_surveyed:
            self._run(Scene(survey))  # a fault in it will come up again
        self._is_surveyed = True
        dialect = self.knowledge.dialect
        is_readable = dialect.shows_leader and not dialect.hides_terms
        if stage.name != "election" and is_readable and not dialect.is_measured:
            self._decide(Scene(measure))
        runs = []
        for scene in stage.scenes:
            runs.append(self._decide(scene))
            if runs[-1].verdict is Verdict.FAILED:
                return runs[-1]
        if stage.name == "restarts":
            self.knowledge.survives_kills = runs[0].verdict is Verdict.PASSED
        return next((one for one in runs if one.verdict is Verdict.INCONCLUSIVE), runs[-1])

    def _decide(self, scene: Scene) -> Run:
        """Repeat a scene that proves nothing.

        A stall is the node's fault only the second time, and not if a run found the machine busy.
        """
        has_stalled = was_busy = False
        for _ in range(ATTEMPTS):
            run = self._run(scene)
            was_busy |= run.missed == say("missed_busy")
            if not run.may_be_luck or (has_stalled and run.fault is not None and not was_busy):
                return run
            has_stalled |= run.fault is not None
        missed = say("missed_busy") if was_busy else run.missed or say("missed_slow")
        return run._replace(verdict=Verdict.INCONCLUSIVE, fault=None, missed=missed)

    def _run(self, scene: Scene) -> Run:
        """Play a scene. Some nodes need the envelope's id, and some refuse any unknown field."""
        run, dialect = self._run_once(scene), self.knowledge.dialect
        if dialect.takes_ids is None and not _has_started(run):
            dialect.takes_ids = False
            if _has_started(without := self._run_once(scene)):
                return without
            dialect.takes_ids = True
        elif dialect.takes_ids is None:
            dialect.takes_ids = True
        return run

    def _run_once(self, scene: Scene) -> Run:
        directory, knowledge = Path(tempfile.mkdtemp(dir=self._directory)), self.knowledge
        cluster = Cluster(self._command, scene.size, directory, knowledge.dialect, knowledge.pace)
        run = Run(
            Verdict.PASSED,
            cluster.names,
            cluster.record,
            cluster.logs.entries,
            directory,
            numbering=knowledge.dialect.numbering,
        )
        try:
            with closing(cluster):
                _play(scene, Director(cluster, knowledge))
        except Stalled as stall:
            run = run._replace(verdict=Verdict.FAILED, fault=stall.fault, may_be_luck=True)
        except Broken as broken:
            return _failed(run, cluster, broken.fault)
        except NotReached as miss:
            run = run._replace(
                verdict=Verdict.INCONCLUSIVE, missed=miss.reason, may_be_luck=miss.may_be_luck
            )
        if found := cluster.clients.history_fault():
            return _failed(run._replace(may_be_luck=False, missed=None), cluster, found)
        return run if run.fault is None else _failed(run, cluster, run.fault)


def _has_started(run: Run) -> bool:
    return any(isinstance(one, Started) for one in run.record)


def _play(scene: Scene, director: Director) -> None:
    cluster = director.cluster
    try:
        cluster.start(*cluster.names)
        scene.play(director)
    except (Stalled, NotReached) as error:
        if error.may_be_luck and cluster.is_starved():
            raise NotReached("busy") from None
        raise


def _failed(run: Run, cluster: Cluster, found: Fault) -> Run:
    """Return a run with its fault, or with the earlier mistake that explains the fault."""
    killed = next((one for one in run.record if isinstance(one, Killed)), None)
    is_later = killed and found.evidence and killed.at_ms <= found.evidence[-1].at_ms
    is_of_raft = rules()[found.rule].lesson is not None  # and not of the program, as a crash is
    has_disk = any(any((run.directory / name).glob("*")) for name in run.names)
    cause = (cluster.clients.suspicion if run.may_be_luck else None) or cluster.logs.suspicion
    if is_of_raft and is_later and not has_disk:
        cause = fault("disk.empty")
    elif found.rule in cluster.logs.false_claims:
        cause = cluster.logs.false_claims[found.rule]
    elif found.rule not in _GENERAL:
        cause = None
    if found.rule == "commit-majority":
        found = found.showing(_counted_and_missing(cluster.sent, found))
    if found.rule.startswith("commit-") and found.entry and run.numbering.commit:
        found = found._replace(found=found.found + say("measured", excess=run.numbering.commit))
    return run._replace(verdict=Verdict.FAILED, fault=found.caused_by(cause))


def _counted_and_missing(sent: list[Message], commit: Fault) -> Iterator[Message | None]:
    """Yield the last acknowledgements that a leader can have counted, and its undelivered entries.

    An acknowledgement comes with its request, which shows how far it counts.
    """
    senders = {one.sender for one in commit.evidence}
    holders = {one.dest for one in commit.evidence if one.arrived}
    counted: dict[str, Message] = {}
    missing: dict[str, Message] = {}
    for one in sent:
        match one.raft:
            case AppendReply(success=True) if one.dest in senders and one.arrived:
                counted[one.sender] = one
            case Append(entries=[_, *_]) if one.sender in senders and not one.arrived:
                if one.position >= commit.evidence[0].position and one.dest not in holders:
                    missing.setdefault(one.dest, one)
            case _:
                pass
    for reply in sorted(counted.values(), key=lambda one: one.position)[-SHOWN_FOLLOWERS:]:
        yield from (reply.request, reply)
    yield from [*missing.values()][:SHOWN_FOLLOWERS]
