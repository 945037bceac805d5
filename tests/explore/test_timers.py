"""The explorer can fire every deadline of the core."""

import ast
from copy import deepcopy
from dataclasses import fields, is_dataclass
from pathlib import Path

import zraft.core
from zraft.testing.explore.inputs import offered
from zraft.testing.rafttest.interaction import Interaction
from zraft.testing.rafttest.timers import Timer, age_answers, run_out, running_timers

NO_STATE = {"messages.py", "notices.py", "model.py"}  # what is sent, reported, configured or stored

NO_DEADLINES = {
    "the clock": "RaftState.now_ms",
    "a length": "RaftState.election_min_ms RaftState.election_max_ms RaftState.ask_took_ms"
    " Hint.round_trip_ms Burst.allowed_ms",
    "only reported, or written into entries": "RaftState.told_ms RaftState.campaign_started_ms"
    " ElectionAttempt.started_ms LeadershipTransfer.started_ms Leadership.started_ms"
    " Leadership.log_time_base_ms",
    "moves a deadline that is fired": "Burst.proposed_ms Burst.timed_ms RaftState.flow_ms"
    " Progress.flow_ms",
    "only decides whether a message is delayed": "Burst.next_stream_ms Burst.calls_until_ms",
    "puts a promotion off, as a lost response does": "CatchUp.started_ms CatchUp.steady_since_ms",
}

START = "nodes 3 lease=on thrifty=on burst_commits=0; advance 1000ms; campaign 1; stabilise"
SCENES = (
    "propose 1 x; stabilise; propose 1 y; stabilise; propose 1 z",
    "read 2; flush 2; peer-down 2 1; expire 2 promise; expire 2 election",
    "transfer 1 to=2; flush 1",
    "isolate 3; change 1 remove=3; stabilise",
)


def declared_times():
    """Return each field of the core's state whose name says that it is a time."""
    found = set()
    for path in Path(zraft.core.__file__).parent.glob("*.py"):
        for kind in ast.parse("" if path.name in NO_STATE else path.read_text()).body:
            if isinstance(kind, ast.ClassDef):
                names = [one.target.id for one in kind.body if isinstance(one, ast.AnnAssign)]
                names += [one.attr for one in ast.walk(kind) if is_set_on_self(one)]
                found |= {f"{kind.name}.{name}" for name in names if name.endswith("_ms")}
    return found


def is_set_on_self(node):
    is_set = isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Store)
    return is_set and ast.unparse(node.value) == "self"


def times_in(value):
    """Yield the name and value of each time in a tree of objects."""
    if isinstance(value, dict | list):
        for part in value.values() if isinstance(value, dict) else value:
            yield from times_in(part)
    names = [one.name for one in fields(value)] if is_dataclass(value) else []
    for name in getattr(value, "_fields", names):
        if name.endswith("_ms"):
            yield f"{type(value).__name__}.{name}", getattr(value, name)
        yield from times_in(getattr(value, name))


def cores():
    for scene in SCENES:
        interaction = Interaction()
        for command in START.split("; "):
            interaction.run(command)
        cluster = interaction.cluster
        cluster.raft(2).on_client(cluster.now_ms)
        for command in scene.split("; "):
            interaction.run(command)
            yield from map(cluster.raft, (1, 2))


def fired_times(raft):
    """Return the times that the explorer's inputs would change in this state."""
    st = raft.state
    commands = {command for _, one in offered(st, (1, 2, 3), st.term) for command in one}
    commands.add(f"expire {st.me} {Timer.CONTACT.value}")  # with each request for a vote
    twin = deepcopy(raft, {id(shared): shared for shared in (st.random, st.codec)})
    if f"age-answers {st.me}" in commands:
        age_answers(twin.state, st.now_ms)
    for timer in running_timers(st):
        if f"expire {st.me} {timer.value}" in commands:
            run_out(twin, timer, st.now_ms)
    return {name for name, _ in {*times_in(st)} - {*times_in(twin.state)}}


def test_each_time_in_the_core_is_fired_or_is_no_deadline():
    """If this fails for a new field, add a `Timer` and a scene, or say why it needs none."""
    fired = {name for raft in cores() for name in fired_times(raft)}
    assert declared_times() - fired == {*" ".join(NO_DEADLINES.values()).split()}
