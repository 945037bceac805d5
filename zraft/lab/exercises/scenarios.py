"""Runs of a cluster of bare cores, told in steps. Those of `texts/scenarios.toml` have goals.

The explorer knows nothing of progress, and a rule that always says no is safe. So each goal is
something that the cluster must have achieved once a step's messages have arrived.
"""

import sys
from typing import NamedTuple

import msgspec

from zraft.core.messages import AppendEntries, Message
from zraft.core.model import MemberId
from zraft.core.ready import Ready
from zraft.lab.exercises.answer import Answer, Call
from zraft.lab.exercises.arguments import Entry
from zraft.lab.exercises.rules import log_of, vote_name
from zraft.lab.exercises.wording import Text, load_texts, move_text, say
from zraft.testing.explore.counterexample import Counterexample
from zraft.testing.log_lines import name_of
from zraft.testing.rafttest.core_cluster import CoreCluster, Member
from zraft.testing.rafttest.interaction import parse_script
from zraft.testing.rafttest.playing import Player
from zraft.testing.rafttest.recorder import STEP_NS, ScriptRecorder

MAX_MESSAGES = 500  # in one scenario


class Step(Text, frozen=True):
    """Commands of the interaction language, separated by `;`, and the goals after them."""

    do: str
    resend: tuple[MemberId, int, int] | None = None  # before `do`: to whom, from and to which index
    leads: MemberId | None = None
    applied: tuple[MemberId, ...] = ()  # these have applied the leader's whole log
    reads: int = 0  # so many were answered since the start


class Scenario(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The arguments of the command `nodes`, and the steps that follow it."""

    nodes: str
    steps: list[Step]


class NodeState(msgspec.Struct):
    """A running node after a step."""

    node: str
    role: str
    term: int
    voted_for: str | None
    log: list[Entry]
    commit_index: int


class PlayedStep(NamedTuple):
    """A step, the calls that it caused, and the nodes afterwards."""

    text: Text
    calls: list[Call]
    nodes: list[NodeState]
    ended_ns: int


class Trace(ScriptRecorder):
    """What happened in a scenario, up to its first violation or missed goal."""

    def __init__(self) -> None:
        super().__init__()
        self.steps: list[PlayedStep] = []
        self.violation: str | None = None
        self.missed: Text | None = None
        self.reads = 0
        self._messages = 0

    def end_step(self, text: Text, calls: list[Call], nodes: list[NodeState]) -> None:
        """Keep a step. The next begins at a later moment, so that a page can stop between them."""
        self.steps.append(PlayedStep(text, calls, nodes, self._now_ns))
        if self.violation is None:
            self._now_ns += STEP_NS

    def on_ready(self, member: Member, ready: Ready) -> None:
        """Count the reads that are answered."""
        super().on_ready(member, ready)
        self.reads += len(ready.reads)

    def on_arrived(self, member: Member, message: Message) -> None:
        """End a run in which requests and refusals chase each other."""
        super().on_arrived(member, message)
        self._messages += 1
        assert self._messages < MAX_MESSAGES, "the messages never end"


def scenarios() -> list[Scenario]:
    """Return the scenarios that every answer must pass, the simplest first."""
    return [*load_texts("scenarios", dict[str, Scenario]).values()]


def scenario_of(example: Counterexample) -> Scenario:
    """Return a counterexample as a scenario, with a step for each move."""
    (start,), *blocks = (one.commands for one in parse_script(example.script) if one.commands)
    pairs = zip(map(move_text, example.details), blocks, strict=True)
    steps = [Step(text.en, text.zh, ";".join(commands)) for text, commands in pairs]
    return Scenario(start.removeprefix("nodes "), steps)


def play(scenario: Scenario, answer: Answer) -> Trace:
    """Play a scenario under the explorer's checks. The answer must be patched in."""
    trace = Trace()
    player = Player(trace)
    player.run(f"nodes {scenario.nodes} strict pre_vote=off check_quorum=off")
    cluster = player.interaction.cluster
    for step in scenario.steps:
        answer.calls = []
        if step.resend is not None:
            _resend(cluster, *step.resend)
        for command in step.do.split(";"):
            if player.violation is None:
                player.run(command)
        trace.violation = player.violation
        trace.end_step(step, answer.calls, _states(cluster))
        if trace.violation is not None:
            break
        trace.missed = _missed_goal(step, cluster, trace.reads)
        if trace.missed is not None:
            break
    return trace


def _resend(cluster: CoreCluster, follower: MemberId, first: int, last: int) -> None:
    """Send any part of the leader's log, as Raft allows. zraft's leader finds a better part."""
    st = cluster.raft(cluster.leader()).state
    prev = [Entry(0, 0), *log_of(st)][first - 1]
    entries = st.log.slice(first, last, sys.maxsize, last)
    cluster._send([AppendEntries(st.me, follower, st.term, prev.index, prev.term, 0, 0, entries)])


def _states(cluster: CoreCluster) -> list[NodeState]:
    return [
        NodeState(
            name_of(st.me),
            st.role.value,
            st.term,
            vote_name(st.voted_for),
            log_of(st),
            st.commit_index,
        )
        for st in (cluster.raft(member).state for member in cluster.up())
    ]


def _missed_goal(step: Step, cluster: CoreCluster, reads: int) -> Text | None:
    if step.leads is not None and step.leads not in cluster.leaders():
        return say("not_elected", node=name_of(step.leads))
    if step.applied and not cluster.leaders():
        return say("no_leader")
    for member in step.applied:
        last = Entry(*cluster.raft(cluster.leader()).last_id)
        if len(cluster.members[member].applied) < last.index:
            return say("not_applied", node=name_of(member), entry=last)
    return say("not_read") if reads < step.reads else None
