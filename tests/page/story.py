"""Recordings for tests of the whole page."""

from typing import Any

from zraft.lab.core_world import CoreWorld
from zraft.lab.world import LabFault, Setup


def _line(t: float, name: str, event: str, role: str, **more: Any) -> dict[str, Any]:
    moment = {"role": role, "term": 1, "leader": "n1", "commit": 0, "applied": 0, "last": 0}
    return {"t": t, "node": name, "event": event} | moment | more


STORY: list[dict[str, Any]] = [
    _line(1, "n2", "node.ready", "follower"),
    _line(2, "n3", "node.ready", "follower"),
    _line(200, "n1", "role.changed", "leader", old="candidate", new="leader", reason="won"),
    _line(900, "n1", "entries.appended", "leader", first_index=1, last_index=1, peer="n1", last=1)
    | {"entries": [[1, "a=<b>"]]},
    _line(901, "n1", "commit.advanced", "leader", old=0, new=1, commit=1, applied=1, last=1),
]
"""A leader, and one write with a strange value."""


def two_leaders() -> dict[str, Any]:
    """Return a recording from the core: a split network, in which both sides have a leader.

    `at` is a moment when both believe that they lead.
    """
    world = CoreWorld(Setup(nodes=5, seed=4))
    while (old := world.leader()) is None:
        world.step()
    world.wait(1000)
    few = [old, next(name for name in world.names if name != old)]
    many = [name for name in world.names if name not in few]
    links = {(a, b) for a in few for b in many} | {(b, a) for a in few for b in many}
    world.inject_fault(LabFault(kind="cut", links=frozenset(links)))
    while world.leader() == old:
        world.step()
    at = world.now_ms + 1
    world.wait(1000)
    world.heal()
    world.wait(1000)
    return {"cluster": "c", "names": world.names, "events": world.events, "at": at}
