"""Logs when a problem of the cluster begins and when it ends, as this host sees it.

A round sends its requests in one turn of the supervisor's loop, and takes the replies in a later
one, so it never waits. Every host logs every problem: the host that has it may be lost, or unable
to write.
"""

import os
from dataclasses import dataclass
from pathlib import Path

import zmq
from msgspec.structs import replace

from zraft import clock
from zraft.advice import Advisor, Text
from zraft.cluster.connect.survey import Survey, unresolved_members
from zraft.cluster.health.problems.codes import Problem
from zraft.cluster.health.problems.evaluate import evaluate
from zraft.cluster.health.problems.facts import Facts
from zraft.errors import EXIT_IO
from zraft.events.spec import EventReporter
from zraft.protocol.supervisor import NodeRow
from zraft.topology.paths import read_cluster
from zraft.transport.control import ControlSockets
from zraft_supervisor.disk_probe import DiskProbe
from zraft_supervisor.fleet import Fleet
from zraft_supervisor.process import Process

ANSWER_MS = 2_000
REST_MS = 3_000
QUIET_MS = 15_000
"""Between two rounds while there is no problem, which keeps an idle host idle."""
SIGHTINGS = 3
"""A problem begins once so many rounds have seen it. A restart or a failover is over sooner."""
MISSES = 2
"""It ends once so many rounds in a row have not."""


@dataclass(slots=True)
class _Episode:
    problem: Problem[Text]
    since_ms: int
    elapsed_s: int = 0  # until its last sighting
    sightings: int = 0
    misses: int = 0


class ProblemLog:
    """Turns the problems of each round into events."""

    def __init__(self, report: EventReporter) -> None:
        self._report = report
        self._episodes: dict[tuple[str, str], _Episode] = {}

    @property
    def is_quiet(self) -> bool:
        """Whether no problem is about to begin or to end."""
        return not self._episodes

    def update(self, facts: Facts, now_ms: int, observer: str) -> None:
        """Take the facts of a round on the host `observer`."""
        health = evaluate(facts)
        unseen = [name for name in facts.silent if facts.rows[name].state == "unknown"]
        present = {(p.code, p.subject): p for p in health.problems if p.severity != "note"}
        explained = {(effect.code, effect.subject) for effect in health.effects}
        for key, problem in present.items():
            episode = self._episodes.setdefault(key, _Episode(problem, now_ms))
            episode.sightings += 1
            episode.misses, episode.elapsed_s = 0, (now_ms - episode.since_ms) // 1000
            if episode.sightings == SIGHTINGS:
                self._report(
                    "problem.began",
                    code=problem.code,
                    severity=problem.severity,
                    subject=problem.subject,
                    text=problem.text,
                    advice=Advisor(facts.cluster).render(problem.advice),
                    observer=observer,
                    elapsed_s=episode.elapsed_s,
                )
        for key, episode in [*self._episodes.items()]:
            nodes = [] if episode.problem.subject == "cluster" else episode.problem.nodes
            may_last = key in explained or any(name in unseen for name in nodes)
            if key not in present and not may_last:
                episode.misses += 1
            if episode.misses == MISSES:
                self._end(self._episodes.pop(key))

    def _end(self, episode: _Episode) -> None:
        if episode.sightings >= SIGHTINGS:
            self._report(
                "problem.ended",
                code=episode.problem.code,
                severity=episode.problem.severity,
                subject=episode.problem.subject,
                elapsed_s=episode.elapsed_s,
            )


class Monitor:
    """Surveys the cluster while this host has a node that should run."""

    def __init__(
        self, directory: Path, name: str, fleet: Fleet, poller: zmq.Poller, report: EventReporter
    ) -> None:
        """`directory` and `name` are the cluster's."""
        self.deadline_ms = clock.now_ms() + REST_MS
        self._directory = directory
        self._name = name
        self._fleet = fleet
        self._log = ProblemLog(report)
        self._report = report
        self._key = self._host = self._failure = ""
        self._sockets = ControlSockets(directory)
        self._due_ms = 0  # of the next round, if all is quiet
        self._survey: Survey | None = None
        self._disks = DiskProbe(poller)
        self._unresolved: list[str] = []

    def rows(self) -> list[NodeRow]:
        """Return the status of each node, with what this host has found out by trying."""
        return [
            replace(
                row,
                disk_error=self._disks.errors.get(node.directory, ""),
                disk_wait_ms=self._disks.wait_ms(node.directory),
                unresolved=self._unresolved,
            )
            for node, row in zip(self._fleet, self._fleet.rows(), strict=True)
        ]

    def run(self) -> None:
        """Begin or finish a round, if that is due."""
        now_ms = clock.now_ms()
        self._disks.run({one.directory: _was_refused(one.process) for one in self._fleet}, now_ms)
        if now_ms < self.deadline_ms:
            return
        survey, self._survey = self._survey, None
        self.deadline_ms = now_ms + (ANSWER_MS if survey is None else REST_MS)
        self._fleet.gateways.probe()
        try:
            if all(node.process.desired == "down" for node in self._fleet):
                self._sockets.close()
            elif survey is not None:
                _check_descriptors()
                self._log.update(survey.finish(0, self._name), now_ms, self._host)
                self._failure = ""
            elif now_ms >= self._due_ms or not self._log.is_quiet:
                self._survey, self._due_ms = self._begin(), now_ms + QUIET_MS
                if not self._log.is_quiet:
                    self._survey.probe_ports()
        except Exception as error:  # noqa: BLE001  # it costs a round, and never the supervisor
            self._sockets.close()
            if repr(error) != self._failure:
                self._failure = repr(error)
                self._report("supervisor.survey_failed", reason=self._failure)
        finally:
            if survey is not None:
                survey.close()

    def _begin(self) -> Survey:
        file = read_cluster(self._directory)
        self._host = file.host or "this host"
        self._unresolved = unresolved_members(file)
        if file.key != self._key:  # sockets keep their key
            self._sockets.close()
            self._sockets, self._key = ControlSockets(self._directory), file.key
        return Survey(self._sockets, self._directory, file, self.rows())

    def close(self) -> None:
        """Close all connections, and end a trial write."""
        if self._survey is not None:
            self._survey.close()
        self._disks.close()
        self._sockets.close()


def _was_refused(process: Process) -> bool:
    """Return whether a node is down because its disk has refused something."""
    last = process.last_exit
    is_down = process.state in {"backoff", "starting", "fatal"}
    return is_down and last is not None and last.code == EXIT_IO and not last.is_superseded


def _check_descriptors() -> None:
    """Raise OSError if none is free. libzmq then cannot connect, and sound nodes seem silent."""
    for descriptor in os.pipe():
        os.close(descriptor)
