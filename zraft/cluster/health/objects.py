"""Which classes are in force, what the others wait for, and what holds their commands up."""

from collections.abc import Mapping, Sequence

from msgspec import Struct

from zraft.advice import Advisor, Text, joined, suggest
from zraft.protocol.node import NodeStatus

LONG_ENTRY_MS = 1_000
"""A node that has been in one entry for this long counts as unable to serve."""


class ObjectState(Struct, frozen=True):
    """One class, according to the nodes that answer."""

    name: str
    in_force: int
    """Its version in the log; 0 if it is not there yet."""
    newest: int
    waits_for: list[str]
    """The nodes that keep the newest version out of the log."""

    @property
    def is_waiting(self) -> bool:
        """Whether a node has a version that is not in force."""
        return self.in_force < self.newest

    @property
    def text(self) -> str:
        """Its state as a sentence."""
        state = f"has version {self.in_force}" if self.in_force else "is not in the log yet"
        if not self.waits_for:
            return f"{self.name} {state}"
        goal = f", not {self.newest}" if self.in_force else ""
        nodes = ", ".join(self.waits_for)
        return f"{self.name} {state}{goal}: {nodes} must start or restart with the same classes"


def failed_migrations(answers: Sequence[NodeStatus]) -> list[str]:
    """Return a sentence about each migration that has failed."""
    return sorted({text for status in answers for text in status.failed_migrations})


def long_entry_text(status: NodeStatus) -> str:
    """Return the words for a node whose requests wait for one long entry; "" for any other."""
    entry = status.running_entry
    if entry is None or entry.elapsed_ms < LONG_ENTRY_MS:
        return ""
    return f"has run entry {entry.index} ({entry.what}) for {entry.elapsed_ms // 1000} s"


def is_migrating(status: NodeStatus) -> bool:
    """Return whether a node is in the long migration of a deploy. No command runs during a hold."""
    return status.hold is not None and bool(long_entry_text(status))


def nodes_by_build(answers: Sequence[NodeStatus]) -> dict[str, list[str]]:
    """Return the nodes that run each build of the user's code."""
    builds: dict[str, list[str]] = {}
    for status in answers:
        if status.build:
            builds.setdefault(status.build, []).append(status.name)
    return builds


def held_ms(answers: Sequence[NodeStatus]) -> int | None:
    """Return for how long the classes' commands have been held; None if they are not."""
    newest = max(answers, key=lambda status: status.applied, default=None)
    if newest is None or newest.hold is None:
        return None
    holds = (one.hold for one in answers if one.hold and one.hold.index == newest.hold.index)
    return max(hold.elapsed_ms for hold in holds)  # a node that has restarted knows only a part


def awaited_text(status: NodeStatus) -> tuple[str, Text]:
    """Return why a node with `awaited_voters` answers nothing, and what ends that."""
    names = ",".join(status.awaited_voters)
    text = f"{status.name} {status.dispute or 'has edited code'}, so requests wait for {names}"
    start, remove = suggest("node start", names), suggest("node remove", names)
    replay = suggest("cluster down") + " && " + suggest("cluster up --accept-replay")
    return text, (
        "Run `" + start + "`. If that is not possible, or stops the nodes, undo the edit or the"
        " setting that differs, and restart each node that had it. If the voter is lost"
        " permanently: `" + remove + "`. If the nodes then stop, for lack of the result: " + replay
    )


def code_warnings(answers: Sequence[NodeStatus], advisor: Advisor) -> list[str]:
    """Return sentences about results that nodes wait for, or could not check or reproduce."""
    waits = [
        advisor.render(joined(". ", awaited_text(status)))
        for status in answers
        if status.awaited_voters
    ]
    doubts = [
        f"{one.name} {text}"
        for one in answers
        for text in (one.odd_result, *one.code_warnings)
        if text
    ]
    return [*waits, *doubts]


def object_states(statuses: Mapping[str, NodeStatus | None]) -> list[ObjectState]:
    """Return the state of each class that a node has loaded. None stands for a silent node."""
    answers = [status for status in statuses.values() if status is not None]
    prints = [status.objects_fingerprint for status in answers]
    states = []
    for name in sorted({name for status in answers for name in status.loaded_objects}):
        _, _, _, wanted = max(
            (
                one.loaded_objects.get(name, 0),
                sum(one.loaded_objects.values()),
                prints.count(one.objects_fingerprint),
                one.objects_fingerprint,
            )
            for one in answers
        )
        others = [n for n, one in statuses.items() if not one or one.objects_fingerprint != wanted]
        in_force = max(status.objects.get(name, 0) for status in answers)
        newest = max(status.loaded_objects.get(name, 0) for status in answers)
        states.append(ObjectState(name, in_force, newest, others if in_force < newest else []))
    return states
