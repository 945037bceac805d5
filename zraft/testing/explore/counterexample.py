"""Turns a finding into a story and an interaction file, by running it on a cluster of bare cores.

That cluster is the one of the golden tests, and shares no table with the search. So each
counterexample has been reproduced before it is shown.
"""

import textwrap
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from zraft.core.messages import Message
from zraft.core.model import MemberId, Role
from zraft.testing.explore.members import Ending, Input, Members
from zraft.testing.explore.moves import Trail, steps_of
from zraft.testing.explore.profiles import Profile
from zraft.testing.explore.search import Finding
from zraft.testing.rafttest.core_cluster import CoreCluster
from zraft.testing.rafttest.interaction import Block, settings_text
from zraft.testing.rafttest.notation import log_text, message_text
from zraft.testing.rafttest.playing import Player

_PHRASES = {
    "campaign": "campaigns",
    "step-down": "steps down",
    "propose": "gets a write",
    "read": "gets a read",
    "snapshot": "takes a snapshot",
    "fetch": "gets the entries that it has fetched",
    "withhold-acks": "withholds its acknowledgements",
    "resume-acks": "acknowledges entries again",
    "age-answers": "has heard nobody for an election timeout",
    "crash": "crashes",
    "restart": "restarts",
    "peer-down": "is told that {} is down",
    "transfer": "transfers leadership ({})",
    "change": "proposes a membership change ({})",
    "expire": "fires its {} timer",
}


class Move(NamedTuple):
    """An input, and the faults that strike what follows from it."""

    input: Input
    crashed: list[MemberId]  # before a sync
    is_busy: bool
    unreached: list[MemberId]
    is_cut: bool


class Counterexample(NamedTuple):
    """A shortest run that ends in a violation."""

    violation: str
    moves: list[str]  # a sentence for each; the first is the first election
    states: list[str]  # of the members, after each move
    script: str
    details: list[Move]  # what the sentences say


def counterexample(profile: Profile, members: Members, finding: Finding) -> Counterexample:
    """Run the moves of a finding again, and return them as sentences and as a script."""
    player = Player()
    roles = "voters=" + ",".join(map(str, profile.voters))
    if profile.learners:
        roles += " learners=" + ",".join(map(str, profile.learners))
    start = f"nodes {profile.nodes} strict {roles} {settings_text(profile.settings)}"
    player.run(start)
    cluster = player.interaction.cluster
    blocks, moves, states = [Block([], [start], ["ok"])], [], []
    for position, trail in enumerate(finding.trails):
        later = [steps_of(one)[0][0] for one in finding.trails[position + 1 :]]
        late = [message for one in later if (message := members.inputs.values[one].message)]
        moves.append(_move(trail, members, is_last=not later))
        commands, output = [], []
        for command in _commands(trail, members, cluster, late, is_last=not later):
            commands.append(command)
            output += player.run(command)
            if player.violation is not None:
                output.append(f"violation: {player.violation}")
                break
        blocks.append(Block(_comment(_sentence(moves[-1])), commands, output or ["ok"]))
        states.append(" | ".join(_state_text(cluster, member) for member in cluster.up()))
        if player.violation is not None:
            break
    violation = player.violation or finding.text  # messages that never end break no single step
    title = Block(_comment(f"Found by the profile {profile.name}: {violation}."), [], [])
    script = "\n\n".join(block.text() for block in [title, *blocks]) + "\n"
    return Counterexample(violation, [*map(_sentence, moves)], states, script, moves)


def _state_text(cluster: CoreCluster, member: MemberId) -> str:
    raft = cluster.raft(member)
    verb = "leads" if raft.role is Role.LEADER else "in"
    return log_text(member, raft).replace(":", f" {verb} term {raft.term}, log", 1)


def _comment(text: str) -> list[str]:
    return [f"# {line}" for line in textwrap.wrap(text, 98)]


def _commands(
    trail: Trail, members: Members, cluster: CoreCluster, late: list[Message], *, is_last: bool
) -> Iterator[str]:
    """Yield the commands of a move; each runs before the next is made. `late` stay in flight."""
    for number, ending, _ in steps_of(trail):
        one = members.inputs.values[number]
        yield from one.commands
        if (message := one.message) is not None:
            places = _places(message, cluster.in_flight)
            if len(places) == 1 and _places(message, late):
                yield f"duplicate number={places[0]}"
            yield f"deliver number={places[0]}"
        if ending is Ending.CRASH:
            yield from (f"crash {one.member} before-sync", f"restart {one.member}")
        if ending is not Ending.BUSY:
            yield f"flush {one.member}"
    if is_last:
        return
    kept = {place for message in late for place in _places(message, cluster.in_flight)[:1]}
    if kept:
        lost = set(range(1, len(cluster.in_flight) + 1)) - kept
        yield from (f"drop number={place}" for place in sorted(lost, reverse=True))
    elif cluster.in_flight:
        yield "drop"


def _places(message: Message, messages: Sequence[Message]) -> list[int]:
    """Return where a message is in a list, counted from 1."""
    numbered = enumerate(messages, 1)
    return [place for place, one in numbered if type(one) is type(message) and one == message]


def _move(trail: Trail, members: Members, *, is_last: bool) -> Move:
    steps, receiver = steps_of(trail), members.receiver
    reached = {receiver[number] for number, _, _ in steps}
    lost = [number for _, _, sent in steps for number in sent]
    for number, _, _ in steps:
        if number in lost:
            lost.remove(number)
    return Move(
        input=members.inputs.values[steps[0][0]],
        crashed=[receiver[number] for number, ending, _ in steps if ending is Ending.CRASH],
        is_busy=any(ending is Ending.BUSY for _, ending, _ in steps),
        unreached=sorted({receiver[number] for number in lost} - reached),
        is_cut=not is_last and any(receiver[number] in reached for number in lost),
    )


def _sentence(move: Move) -> str:
    parts = [_input_text(move.input)]
    parts += [f"{member} crashes before a sync, and restarts" for member in move.crashed]
    if move.is_busy:
        parts.append("its Ready waits until its next input")
    if move.unreached:
        parts.append(f"messages to {' and '.join(map(str, move.unreached))} are lost")
    if move.is_cut:
        parts.append("the last messages are lost")
    return "; ".join(parts)


def _input_text(one: Input) -> str:
    if (message := one.message) is not None:
        return f"a delayed or duplicate message arrives: {message_text(message)}"
    phrases = []
    for command in dict.fromkeys(one.commands):
        verb, _, *rest = command.split()
        times = one.commands.count(command)
        phrases.append(_PHRASES[verb].format(" ".join(rest)) + (f" {times} times" * (times > 1)))
    return f"{one.member} {' and '.join(phrases)}"
