"""Random runs of the core: the events that a node writes, and beside them the truth.

    python tests/page/random_runs.py 200 > runs.jsonl

Every line is a run, `{"seed", "names", "events"}`. Among the events are lines `{"truth": …}` with
what each member really is at that moment: role, term, commit index and the terms of its log.
"""

import json
import random
import sys
from dataclasses import fields
from typing import Any

from zraft.core.messages import Message, facts
from zraft.core.model import MemberId, Settings
from zraft.core.ready import Ready
from zraft.events.writer import MEMBER_FIELDS
from zraft.testing.rafttest.core_cluster import CoreCluster, CrashPoint

STEPS = 60


def name(member: int) -> str:
    """Return a member's name; 0 is nobody."""
    return f"n{member}" if member else ""


def spoken(field: str, value: Any) -> Any:
    """Return a field of a fact as a node writes it, with names instead of ids."""
    if field not in MEMBER_FIELDS:
        return value
    return name(value) if isinstance(value, int) else [name(member) for member in value]


class Recorded(CoreCluster):
    """A cluster of bare cores that writes the events of real nodes."""

    def __init__(self, members: int, seed: int) -> None:
        """Start `members` empty members."""
        self.events: list[dict[str, Any]] = []
        self._frames = 0
        settings = Settings(trailing_entries=3, trailing_bytes=0, held_bytes=0)
        super().__init__(members, seed=seed, settings=settings)

    def say(self, who: MemberId, event: str, **more: Any) -> None:
        """Write one line of a node, with its moment."""
        state = self.raft(who).state
        moment = {
            "role": state.role.value,
            "term": state.term,
            "own_term": state.term,
            "leader": name(state.leader_id),
            "commit": state.commit_index,
            "applied": state.applied_index,
            "last": state.log.last_index,
        }
        line = {"t": self.now_ms, "event": event, "node": name(who)}
        self.events.append(line | moment | {k: spoken(k, v) for k, v in more.items()})

    def restart(self, member_id: MemberId) -> None:
        """Start a member from its disk."""
        super().restart(member_id)
        self.say(member_id, "node.started", last_index=self.raft(member_id).state.log.last_index)

    def crash(self, member_id: MemberId) -> None:
        """Crash a member; the supervisor sees that."""
        super().crash(member_id)
        line = {"t": self.now_ms, "event": "process.exited", "node": "supervisor"}
        self.events.append(line | {"name": name(member_id), "signal": "SIGKILL"})

    def _rpc(self, event: str, who: int, peer: int, message: Message, frame: int) -> None:
        self.say(who, event, peer=peer, frame_seq=frame, **facts(message))

    def _send(self, messages: list[Message]) -> None:
        for message in messages:
            self._frames += 1
            if self.members[message.src].raft is not None:
                self._rpc("rpc.sent", message.src, message.dst, message, id(message))
        super()._send(messages)

    def receive(self, message: Message) -> None:
        """Deliver a message."""
        if self.members[message.dst].raft is not None:
            self._rpc("rpc.received", message.dst, message.src, message, id(message))
        super().receive(message)

    def handle_ready(self, member_id: MemberId, *, crash: CrashPoint | None = None) -> Ready | None:
        """Do what one Ready says, and write what it reports."""
        ready = super().handle_ready(member_id, crash=crash)
        if ready is None or self.members[member_id].raft is None:
            return ready
        for notice in ready.notices:
            more = {field.name: getattr(notice, field.name) for field in fields(notice)}
            self.say(member_id, notice.event, **more)
        return ready

    def tell_truth(self) -> None:
        """Write what every member is."""
        truth: dict[str, Any] = {}
        for member in self.members:
            if self.members[member].raft is None:
                truth[name(member)] = None
                continue
            state = self.raft(member).state
            truth[name(member)] = {
                "role": state.role.value,
                "term": state.term,
                "commit": state.commit_index,
                "first": state.log.first_index,
                "log": self.terms(member),
            }
        self.events.append({"truth": truth})


def has_news(cluster: CoreCluster, member: MemberId) -> bool:
    """Tell whether a member has applied something since its last snapshot."""
    raft = cluster.raft(member)
    return raft.state.applied_index > (0 if raft.snapshot is None else raft.snapshot.index)


def run(seed: int) -> dict[str, Any]:
    """Return one random run."""
    chance = random.Random(seed)
    cluster = Recorded(chance.choice([1, 2, 3, 3, 4, 5, 5]), seed)
    cluster.run(400)
    for step in range(STEPS):
        member = chance.choice([*cluster.members])
        is_up = cluster.members[member].raft is not None
        match chance.randrange(12):
            case 0 if is_up:
                cluster.crash(member)
            case 1 | 2 if not is_up:
                cluster.restart(member)
            case 3:
                cluster.cut([member, *chance.sample([*cluster.members], 1)])
            case 4:
                cluster.heal()
            case 5 if is_up and cluster.raft(member).role.value != "leader":
                cluster.time_out(member)
            case 6 if is_up and has_news(cluster, member):
                cluster.take_snapshot(member)
            case 7 | 8 | 9:
                for leader in cluster.leaders():
                    cluster.propose(leader, *[f"{step}"] * chance.randrange(1, 4))
            case _:
                cluster.run(chance.randrange(400))
        if chance.random() < 0.5:
            cluster.deliver(lambda _: chance.random() < 0.6)
        for one in cluster.up():
            cluster.flush(one)
        cluster.tell_truth()
    return {
        "seed": seed,
        "names": [name(member) for member in cluster.members],
        "events": cluster.events,
    }


if __name__ == "__main__":
    for number in range(int(sys.argv[1])):
        sys.stdout.write(json.dumps(run(number), separators=(",", ":")) + "\n")
