"""Raises the cluster's level once every member supports the next one.

In each AppendEntriesResponse, followers report the highest level that they can run
(`Settings.level`). When a leader has this report from all members in its own term, including
learners, it appends a LEVEL entry; `zraft.machine.levels` explains what that changes. A member that
is down keeps the cluster at the old level until it is back or removed: it may return with an older
version than it had.

Until then, commands of the next level are refused before they reach the log, because a member with
an older version could not apply them.

The version of a user's replicated class rises in the same way, in the same entry. Only the first
version does not wait for members that are down: a new cluster starts with the version that its
first leader has. From level 5 on, the entry also holds the schema of the class, and the entry
that reaches level 6 repeats it, because that level accepts more initial values.

Classes beside the store have an entry each. Instead of a version, a member announces a fingerprint
of all that it has loaded. A class or a version enters the log only when every member has the
leader's fingerprint, even in a new cluster. From level 8 on, the same holds for the later versions
of a class that is the whole machine: a corrected migration keeps its number, not its fingerprint.

From level 8 on, the leader also records the version in force again, if the class has gained a
command, or has changed its commands during a hold (`zraft.node.server.holds`).
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from itertools import repeat
from operator import attrgetter
from typing import NamedTuple

from zraft.core.messages import AppendEntriesResponse
from zraft.core.model import Command, EntryType, MemberId
from zraft.core.progress import Progress
from zraft.core.raft import Raft
from zraft.core.state import Leadership
from zraft.errors import DecodeError
from zraft.events.spec import EventReporter
from zraft.machine.base import CommandError, stamp_of
from zraft.machine.kv.commands import CALL_HEAD
from zraft.machine.levels import (
    WITH_CLOCK,
    WITH_EQUAL_VALUES,
    WITH_GUARDED_COMMANDS,
    WITH_HOLDS,
    WITH_OBJECTS,
    WITH_STRICT_OBJECTS,
    ClassVersion,
    Levelled,
    Versioned,
    encode_class_version,
    encode_level,
)
from zraft.machine.objects.addressed import decode_addressed, is_addressed
from zraft.machine.objects.table import fingerprint_of
from zraft.machine.replica import Replica
from zraft.protocol.client import Consistency, Flag, Request
from zraft.protocol.watched_queries import decode_watched_query

_LEVEL, _VERSION = attrgetter("level"), attrgetter("class_version")
_BODY = attrgetter("body")
_TYPE = attrgetter("type")
_COMMAND = EntryType.COMMAND  # finding a member through its class is slow


class _Announcement(NamedTuple):
    """A member's last response. It counts as long as the leader keeps this `progress` for it.

    A new term, or a removal, ends that: the member may return with an older version.
    """

    progress: Progress
    answer: AppendEntriesResponse


class LevelUpgrader:
    """Tracks the members' supported levels and class versions, and proposes LEVEL entries."""

    def __init__(self, raft: Raft, replica: Replica, report: EventReporter) -> None:
        """Announce the class version, if any. Peers' levels are learned from their responses."""
        self.is_up_to_date = False
        """Whether the highest level and class version that this node supports are in force."""
        self._raft = raft
        self._replica = replica
        self._report = report
        self._seen = replica.level
        self._term = 0
        self._announced: dict[MemberId, _Announcement] = {}
        self._proposed = 0  # the level that it appended in `_term`
        self._versioned = replica.machine if isinstance(replica.machine, Versioned) else None
        self._seen_version = 0
        self._proposed_version = 0, False  # in `_term`, and whether with its schema
        self._seen_objects: Mapping[str, int] = {}
        self._recorded_index = 0  # of the last entry of `_record` in `_term`
        self.oversized: dict[tuple[str, int], str] = {}
        """A sentence for each class and version whose entry no frame could carry."""
        self._announces_number = self._versioned is not None  # instead of a fingerprint
        self.newest_version = 0 if self._versioned is None else self._versioned.newest_version
        """The newest version of the replicated class that this node has; 0 if there is none."""
        if announced := self.newest_version or replica.objects.fingerprint():
            raft.state.settings = raft.state.settings._replace(class_version=announced)

    @property
    def class_version(self) -> int:
        """The version of the replicated class that is in force; 0 if there is none."""
        return 0 if self._versioned is None else self._versioned.version

    def on_answer(self, answer: AppendEntriesResponse) -> None:
        """Record which level a follower can run."""
        leadership = self._raft.state.leadership
        progress = None if leadership is None else leadership.progress.get(answer.src)
        if progress is not None and answer.term == self._raft.term:
            self._announced[answer.src] = _Announcement(progress, answer)

    def _begin_term(self) -> None:
        if self._term != self._raft.term:
            self._term = self._raft.term
            self._proposed, self._proposed_version = 0, (0, False)
            self._recorded_index = 0

    def maybe_raise(self, *, now_ms: int) -> None:
        """Append the next level if this node leads and every member can run it."""
        raft, own = self._raft, self._raft.state.settings.level
        level = self._replica.level
        if level != self._seen:
            self._seen = level
            self.oversized.clear()  # this level may compress them
            self._report("level.raised", to=level.number, version=level.version)
        version = self.class_version
        if version != self._seen_version:
            self._seen_version = version
            self._report("version.raised", to=version)
        self._report_objects()
        if self._announces_number and level.number >= WITH_HOLDS:
            self._announces_number = False
            fingerprint = fingerprint_of(self._replica.classes)
            raft.state.settings = raft.state.settings._replace(class_version=fingerprint)
        is_newest = version >= self.newest_version and not self._waiting_objects()
        is_newest &= own < WITH_HOLDS or not self._may_reshape()
        self.is_up_to_date = level.number >= own and is_newest
        if self._versioned is not None and own >= WITH_STRICT_OBJECTS:
            self.is_up_to_date &= bool(self._versioned.schema)
        leadership = raft.state.leadership
        if self.is_up_to_date or leadership is None:
            return
        if not (raft.takes_proposals and raft.can_serve_reads) or leadership.leaving:
            return  # inform removed members first: an older version would stop at the entry
        next_level = self._lowest(_LEVEL, leadership, now_ms, unknown=0)
        in_log = max(level.number, self._proposed)
        next_level = max(next_level, in_log)
        of_class = None
        if self._versioned is not None:
            if self._replica.applied.term < raft.term:
                return  # the log may hold a version that is not applied yet
            if version == 0 and self._lowest(_LEVEL, leadership, now_ms, unknown=own) > next_level:
                return  # the first version should begin at the highest level
            of_class = self._next_version(self._versioned, next_level, leadership, now_ms)
        if of_class is None and next_level == in_log:
            self._maybe_record_classes(leadership, now_ms)
            return
        self._proposed = next_level
        if of_class is not None and self._propose_version(next_level, of_class, now_ms):
            self._proposed_version = of_class.number, bool(of_class.schema)
        elif next_level > in_log:
            raft.propose([Command(encode_level(next_level), EntryType.LEVEL)], now_ms=now_ms)

    def _propose_version(self, level: int, version: ClassVersion, now_ms: int) -> bool:
        """Append a version of a class; return False if its entry is too large."""
        command = Command(encode_class_version(level, version), EntryType.LEVEL)
        try:
            self._raft.propose(self.stamped([command]), now_ms=now_ms)
        except OverflowError as error:
            name = self._replica.classes[version.name].kind.__name__
            reason = (
                f"the schema of version {version.number} of {name} is too large for the log:"
                f" {error}. Insert its rows with commands instead"
            )
            self.oversized[version.name, version.number] = reason
            self._report("version.refused", reason=reason)
            return False
        return True

    def _has_given_up(self, name: str) -> bool:
        """Return whether a class's newest version is left until this node's next start.

        Its entry is too large, or its migration has failed. A migration may take long, and every
        new leader would repeat it.
        """
        machine = self._replica.classes[name]
        is_oversized = (name, machine.newest_version) in self.oversized
        return is_oversized or getattr(machine, "has_given_up", False)

    def _can_record(self, name: str, level: int) -> bool:
        """Return whether a class's newest version may enter the log at a level.

        A database's schema waits for level 8 if it needs that, as for the clock.
        """
        if self._has_given_up(name):
            return False
        machine = self._replica.classes[name]
        return level >= WITH_CLOCK or level >= getattr(machine, "lowest_level", level)

    def stamped(self, commands: list[Command]) -> list[Command]:
        """Add this leader's wall clock to the entries for a user's code, from level 8 on."""
        level = self._replica.level.number
        if level < WITH_CLOCK and (self._term != self._raft.term or self._proposed < WITH_CLOCK):
            return commands
        may_have_stamps = (
            self._replica.runs_users_code
            or any(map(bytes.startswith, map(_BODY, commands), repeat(CALL_HEAD)))
            or EntryType.LEVEL in map(_TYPE, commands)
        )
        if not may_have_stamps:  # the store's own writes pay for no loop in Python
            return commands
        stamp_ms = stamp_of(self._replica.wall_time_ns())
        head = b"" if self._replica.runs_users_code else CALL_HEAD
        return [
            command.stamped(stamp_ms)
            if (command.type is _COMMAND and command.body.startswith(head))
            or command.type is EntryType.LEVEL  # its migration may read the clock
            else command
            for command in commands
        ]

    def _may_reshape(self) -> bool:
        classes = self._replica.classes.values()
        return self._replica.hold is not None or any(machine.added_commands for machine in classes)

    def _report_objects(self) -> None:
        versions = self._replica.objects.versions
        for name, version in sorted(versions.items() - self._seen_objects.items()):
            self._report("object.raised", name=name, to=version)
        self._seen_objects = versions

    def _waiting_objects(self) -> list[str]:
        """Return the classes beside the store whose newest version is not in force."""
        loaded = self._replica.objects.loaded
        return [name for name, one in loaded.items() if one.version < one.newest_version]

    def _due_objects(self) -> list[str]:
        """Return those of them that this node would put into the log."""
        return [name for name in self._waiting_objects() if not self._has_given_up(name)]

    def _due_versions(self) -> dict[str, int]:
        """Return, by class, the version to record once the members share one fingerprint."""
        replica = self._replica
        level = replica.level.number
        can_reshape = level >= WITH_HOLDS
        due = {}
        for name, machine in replica.classes.items():
            if not name and not (can_reshape and machine.version):
                continue  # see `_next_version`
            differs = machine.is_reshaped if replica.hold else bool(machine.added_commands)
            if machine.version < machine.newest_version and self._can_record(name, level):
                due[name] = machine.newest_version
            elif can_reshape and machine.version and (differs or not machine.schema):
                due[name] = machine.version
        return due

    def _may_record(self) -> bool:
        """Return False if the log may hold versions that are not applied yet."""
        self._begin_term()
        applied = self._replica.applied
        return applied.term == self._raft.term and applied.index >= self._recorded_index

    def _maybe_record_classes(self, leadership: Leadership, now_ms: int) -> None:
        """Append the due versions if every member has loaded the same classes."""
        replica = self._replica
        if replica.level.number < WITH_OBJECTS or replica.hold or not self._may_record():
            return  # during a hold, the release records them
        due = self._due_versions()
        if due and self._lowest(self._has_own_classes, leadership, now_ms, unknown=0):
            self._record(due, now_ms)

    def record_for_release(self, now_ms: int) -> bool:
        """Append the due versions without waiting for silent members; return if none is left."""
        if not (self._may_record() and self.is_shape_shared(now_ms)):
            return False
        if due := self._due_versions():
            self._record(due, now_ms)
        return not due and not self.awaits_first_version()

    def _record(self, versions: Mapping[str, int], now_ms: int) -> None:
        level = self._replica.level.number
        for name, number in sorted(versions.items() - self.oversized.keys()):
            version = self._replica.classes[name].describe_installed(number, level)
            self._propose_version(level, version._replace(name=name), now_ms)
            self._recorded_index = self._raft.last_id.index

    def is_shape_shared(self, now_ms: int) -> bool:
        """Return whether the members that answer this leader have announced its fingerprint."""
        leadership = self._raft.state.leadership
        assert leadership is not None, "only a leader hears from all members"
        return bool(self._lowest(self._has_own_classes, leadership, now_ms, unknown=0, silent=1))

    def _has_own_classes(self, announcement: object) -> bool:
        return bool(_VERSION(announcement) == self._raft.state.settings.class_version)

    def _next_version(
        self, machine: Versioned, level: int, leadership: Leadership, now_ms: int
    ) -> ClassVersion | None:
        """Return the version of the class to put into the log at a level, if one is due."""
        if not self._can_record("", level):
            return None
        is_renewed = max(self._replica.level.number, self._proposed) < WITH_EQUAL_VALUES <= level
        if machine.version and level >= WITH_HOLDS and not is_renewed:
            return None  # the members announce fingerprints instead of numbers from there on
        version = machine.newest_version
        if machine.version:
            version = max(machine.version, self._lowest(_VERSION, leadership, now_ms, unknown=0))
        with_schema = level >= WITH_STRICT_OBJECTS
        if with_schema and version < machine.newest_version:
            return None  # this node's class may have fields that older ones lack
        in_log = max((machine.version, bool(machine.schema)), self._proposed_version)
        if (version, with_schema) <= in_log and not is_renewed:
            return None
        return machine.describe(version, with_schema=with_schema, level=level)

    def _lowest(
        self,
        of: Callable[[object], int],
        leadership: Leadership,
        now_ms: int,
        *,
        unknown: int,
        silent: int = 0,
    ) -> int:
        """Return the highest level or version that all members can run, as they announced it.

        An unresponsive member counts as `silent`: 0, because it may return with an older version.
        `unknown` is the value for members that have not responded to this leader yet.
        """
        self._begin_term()
        state = self._raft.state
        lowest = of(state.settings)
        for peer, progress in leadership.progress.items():
            is_silent = now_ms - progress.last_contact_ms >= state.election_max_ms
            last = self._announced.get(peer)
            announced = of(last.answer) if last and last.progress is progress else unknown
            lowest = min(lowest, silent if is_silent else announced)
        return lowest

    def may_rise(self, now_ms: int) -> bool:
        """Return whether the level may be about to rise, so that a refusal would be premature.

        A new leader does not know the level before it has applied an entry of its own term, nor
        what the members can run before they have answered it.
        """
        replica, state = self._replica, self._raft.state
        if state.leadership is None or replica.applied.term < state.term:
            return True
        if self.awaits_first_version():
            return True
        if self._due_objects() and self._lowest(
            self._has_own_classes, state.leadership, now_ms, unknown=1
        ):
            return True
        possible = self._lowest(_LEVEL, state.leadership, now_ms, unknown=state.settings.level)
        return possible > replica.level.number

    def holds_commands(self, now_ms: int) -> bool:
        """Return whether commands should wait for a level that is about to come into force.

        Otherwise the first commands of a new cluster would run the user's code without the guards
        of level 5, and those of an upgraded one would be refused for values that level 6 takes.
        """
        replica, own = self._replica, self._raft.state.settings.level
        takes_equal = self._versioned is not None and own >= WITH_EQUAL_VALUES
        wanted = WITH_EQUAL_VALUES if takes_equal else WITH_GUARDED_COMMANDS
        is_due = replica.runs_users_code and replica.level.number < wanted <= own
        return is_due and self.may_rise(now_ms)

    def awaits_first_version(self) -> bool:
        """Return whether there is a replicated class whose version is not in the log yet."""
        return self._versioned is not None and self._versioned.version == 0

    def is_early_query(self, request: Request) -> bool:
        """Return whether a request reads or watches a class that is loaded, but not in force."""
        objects, query = self._replica.objects, request.body
        if request.consistency == Consistency.WRITE or not objects.loaded:
            return False
        try:
            if request.flags & Flag.QUERY:
                query = decode_watched_query(query).query
            name = decode_addressed(query).name if is_addressed(query) else ""
        except (CommandError, DecodeError):
            return False
        return name in objects.loaded and name not in objects.versions

    def refusal(self, command: bytes) -> str | None:
        """Return why a command cannot be proposed yet, or None if it can."""
        machine, level = self._replica.machine, self._replica.level
        if self.awaits_first_version():
            return "the log does not say yet which version of the class is in force"
        if not isinstance(machine, Levelled):
            return None
        needed = machine.level_of(command)
        if needed <= level.number:
            return self._class_refusal(command)
        return (
            f"the command needs level {needed}, the cluster runs at level {level.number}:"
            " not all of its members run a version that knows it"
        )

    def _class_refusal(self, command: bytes) -> str | None:
        """Return why a command for a class beside the store cannot be proposed yet, or None."""
        waiting = self._waiting_objects() if is_addressed(command) else None
        why = waiting and self._replica.objects.refusal(command)
        if not (waiting and why):
            return None
        missing = f"not every member has loaded {', '.join(waiting)} yet"
        return f"{why}; {next(iter(self.oversized.values()), missing)}"
