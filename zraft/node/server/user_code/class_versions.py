"""Records the versions of the user's classes in the log, as levels are (`LevelUpgrader`).

**A class that is the whole state machine** has its version in the same entry as the level. Only the
first version does not wait for members that are down: a new cluster starts with the version that
its first leader has. From level 5 on, the entry also has the schema of the class, and the entry
that reaches level 6 repeats it, because that level accepts more initial values.

**Classes beside the store** have an entry each. Instead of a version, a member announces a
fingerprint of all that it has loaded. A class or a version enters the log only when every member
has the leader's fingerprint, even in a new cluster. From level 8 on, the same goes for the later
versions of a class that is the whole machine: a corrected migration keeps its number, not its
fingerprint.

From level 8 on, the leader also records the version in force again, if the class has gained a
command, or has changed its commands (`zraft.node.server.user_code.holds`).
"""

from collections.abc import Callable, Mapping
from enum import Enum, auto

from zraft.core.model import Command, EntryId, EntryType
from zraft.core.raft import Raft
from zraft.events.spec import EventReporter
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
)
from zraft.machine.objects.addressed import is_addressed
from zraft.machine.objects.table import fingerprint_of
from zraft.machine.replica import Replica
from zraft.node.server.members.announcements import CLASS_VERSION, LEVEL
from zraft.node.server.members.levels import LevelUpgrader
from zraft.node.server.user_code.stamps import stamped


class Readiness(Enum):
    """Whether the newest version of a class may enter the log."""

    READY = auto()
    AWAITS_LEVEL = auto()
    """Its schema needs a later level, as for the clock."""
    GIVEN_UP = auto()
    """Its entry is too large, or its migration has failed; it waits for this node's next start.

    A migration may take long, and every new leader would repeat it.
    """


class ClassUpgrader(LevelUpgrader):
    """A `LevelUpgrader` that also proposes the versions of classes."""

    def __init__(
        self, raft: Raft, replica: Replica, report: EventReporter, has_replayed: Callable[[], bool]
    ) -> None:
        """Announce the version of the class, or the fingerprint of those beside the store."""
        super().__init__(raft, replica, report)
        self.oversized: dict[tuple[str, int], str] = {}
        """A sentence for each class and version whose entry no frame could carry."""
        self._has_replayed = has_replayed
        self._whole = replica.machine if isinstance(replica.machine, Versioned) else None
        self._announces_number = self._whole is not None  # instead of a fingerprint
        self._seen_version = 0
        self._seen_objects: Mapping[str, int] = {}
        self._proposed_version = 0, (0, False)  # a term; a version, and whether with its schema
        self._recorded = EntryId(0, 0)  # the last entry of `_record`
        self.newest_version = 0 if self._whole is None else self._whole.newest_version
        """The newest version of the class that is the whole machine; 0 if there is none."""
        if announced := self.newest_version or replica.objects.fingerprint():
            self._announce(announced)

    @property
    def announced(self) -> int:
        """The version or the fingerprint that this node announces."""
        return self._raft.state.settings.class_version

    def _announce(self, class_version: int) -> None:
        st = self._raft.state
        st.settings = st.settings._replace(class_version=class_version)

    # What is in force

    @property
    def class_version(self) -> int:
        """The version in force of the class that is the whole machine; 0 if there is none."""
        return 0 if self._whole is None else self._whole.version

    def awaits_first_version(self) -> bool:
        """Return whether the whole machine is a class whose version is not in the log yet."""
        return self._whole is not None and self._whole.version == 0

    def _waiting_objects(self) -> list[str]:
        """Return the classes beside the store whose newest version is not in force."""
        loaded = self._replica.objects.loaded
        return [name for name, one in loaded.items() if one.version < one.newest_version]

    def has_due_migration(self, name: str) -> bool:
        """Return whether a class is a database with a migration that the log has yet to run."""
        machine = self._replica.classes.get(name)
        if machine is None or not 0 < machine.version < machine.newest_version:
            return False
        is_ready = self._readiness(name, self._replica.level.number) is Readiness.READY
        return is_ready and hasattr(machine.kind, "_zraft_durable")

    def _follow_replica(self) -> None:
        replica, own_level = self._replica, self._raft.state.settings.level
        if replica.level != self._seen:
            self.oversized.clear()  # this level may compress them
        super()._follow_replica()
        self._report_versions()
        if self._announces_number and replica.level.number >= WITH_HOLDS:
            self._announces_number = False
            self._announce(fingerprint_of(replica.classes))
        if self.class_version < self.newest_version or self._waiting_objects():
            self.is_up_to_date = False
        classes = replica.classes.values()
        if own_level >= WITH_HOLDS and any(one.has_other_commands for one in classes):
            self.is_up_to_date = False
        if own_level >= WITH_STRICT_OBJECTS and self._whole is not None and not self._whole.schema:
            self.is_up_to_date = False

    def _report_versions(self) -> None:
        if self.class_version != self._seen_version:
            self._seen_version = self.class_version
            self._report("version.raised", to=self._seen_version)
        versions = self._replica.objects.versions
        for name, version in sorted(versions.items() - self._seen_objects.items()):
            self._report("object.raised", name=name, to=version)
        self._seen_objects = versions

    def _readiness(self, name: str, level: int) -> Readiness:
        machine = self._replica.classes[name]
        is_oversized = (name, machine.newest_version) in self.oversized
        if is_oversized or getattr(machine, "has_given_up", False):
            return Readiness.GIVEN_UP
        if hasattr(machine, "awaits_level") and machine.awaits_level(level):
            return Readiness.AWAITS_LEVEL
        return Readiness.READY

    # A version in the entry of a level

    def _propose(self, level: int, now_ms: int) -> None:
        raft, version = self._raft, None
        if level > self.logged_level and not self._has_replayed():
            return  # if the replay fails, the way back may need the last release
        if self._whole is not None:
            if self._replica.applied.term < raft.term:
                return  # the log may have a version that is not applied yet
            possible = self.announcements.lowest(LEVEL, now_ms, unknown=raft.state.settings.level)
            if self.awaits_first_version() and possible > level:
                return  # the first version should begin at the highest level
            version = self._next_version(self._whole, level, now_ms)
        if version is None and level == self.logged_level:
            self._maybe_record_classes(now_ms)
        elif version is not None and self._append(level, version, now_ms):
            self._proposed = raft.term, level
            self._proposed_version = raft.term, (version.number, bool(version.schema))
        else:
            super()._propose(level, now_ms)

    def _next_version(self, machine: Versioned, level: int, now_ms: int) -> ClassVersion | None:
        """Return the version of the whole machine to put into the log at a level, if one is due."""
        if self._readiness("", level) is not Readiness.READY:
            return None
        is_renewed = self.logged_level < WITH_EQUAL_VALUES <= level
        if machine.version and level >= WITH_HOLDS and not is_renewed:
            return None  # the members announce fingerprints instead of numbers from there on
        version = machine.newest_version
        if machine.version:
            common_version = self.announcements.lowest(CLASS_VERSION, now_ms, unknown=0)
            version = max(machine.version, common_version)
        with_schema = level >= WITH_STRICT_OBJECTS
        if with_schema and version < machine.newest_version:
            return None  # this node's class may have fields that older ones lack
        term, proposed = self._proposed_version
        in_log = machine.version, bool(machine.schema)
        if term == self._raft.term:
            in_log = max(in_log, proposed)
        if (version, with_schema) <= in_log and not is_renewed:
            return None
        return machine.describe(version, with_schema=with_schema, level=level)

    def _append(self, level: int, version: ClassVersion, now_ms: int) -> bool:
        """Append a version of a class; return False if its entry is too large."""
        commands = [Command(encode_class_version(level, version), EntryType.LEVEL)]
        if max(level, self.logged_level) >= WITH_CLOCK:
            commands = stamped(commands, self._replica)
        try:
            self._raft.propose(commands, now_ms=now_ms)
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

    # Versions in entries of their own

    def _due_versions(self) -> dict[str, int]:
        """Return, by class, the version to record once the members share one fingerprint."""
        replica = self._replica
        level = replica.level.number
        can_reshape = level >= WITH_HOLDS
        due = {}
        for name, machine in replica.classes.items():
            if not name and not (can_reshape and machine.version):
                continue  # see `_next_version`
            differs = machine.is_reshaped if replica.hold else machine.has_other_commands
            is_behind = machine.version < machine.newest_version
            if is_behind and self._readiness(name, level) is Readiness.READY:
                due[name] = machine.newest_version
            elif can_reshape and machine.version and (differs or not machine.schema):
                due[name] = machine.version
        return due

    def _may_record(self) -> bool:
        """Return False if the log may have versions that are not applied yet."""
        applied, term = self._replica.applied, self._raft.term
        awaits_own = self._recorded.term == term and self._recorded.index > applied.index
        return applied.term == term and not awaits_own

    def _maybe_record_classes(self, now_ms: int) -> None:
        """Append the due versions if every member has loaded the same classes."""
        replica = self._replica
        if replica.level.number < WITH_OBJECTS or replica.hold or not self._may_record():
            return  # during a hold, the release records them
        due = self._due_versions()
        if due and self.announcements.share_classes(now_ms, unknown=False):
            self._record(due, now_ms)

    def record_for_release(self, now_ms: int) -> bool:
        """Append the due versions without waiting for silent members; return if none is left."""
        if not self._may_record():
            return False
        if due := self._due_versions():
            self._record(due, now_ms)
        return not due and not self.awaits_first_version()

    def _record(self, versions: Mapping[str, int], now_ms: int) -> None:
        level = self._replica.level.number
        for name, number in sorted(versions.items() - self.oversized.keys()):
            version = self._replica.classes[name].describe_installed(number, level)
            self._append(level, version._replace(name=name), now_ms)
            self._recorded = EntryId(self._raft.last_id.index, self._raft.term)

    # Commands that come before their class

    def may_rise(self, now_ms: int) -> bool:
        """Return whether the level, or the version of a class, may be about to rise."""
        if super().may_rise(now_ms) or self.awaits_first_version():
            return True
        is_due = any(
            self._readiness(name, WITH_CLOCK) is not Readiness.GIVEN_UP
            for name in self._waiting_objects()
        )
        return is_due and self.announcements.share_classes(now_ms, unknown=True)

    def awaits_guards(self, now_ms: int) -> bool:
        """Return whether commands should wait for a level that is about to come into force.

        Otherwise the first commands of a new cluster would run the user's code without the guards
        of level 5, and those of an upgraded one would be refused for values that level 6 takes.
        """
        replica, own = self._replica, self._raft.state.settings.level
        takes_equal = self._whole is not None and own >= WITH_EQUAL_VALUES
        wanted = WITH_EQUAL_VALUES if takes_equal else WITH_GUARDED_COMMANDS
        is_due = replica.runs_users_code and replica.level.number < wanted <= own
        return is_due and self.may_rise(now_ms)

    def refusal(self, command: bytes) -> str | None:
        """Return why a command cannot be proposed yet, or None if it can."""
        if self.awaits_first_version():
            return "the log does not say yet which version of the class is in force"
        if not isinstance(self._replica.machine, Levelled):
            return None
        return super().refusal(command) or self._object_refusal(command)

    def _object_refusal(self, command: bytes) -> str | None:
        waiting = self._waiting_objects() if is_addressed(command) else None
        why = waiting and self._replica.objects.refusal(command)
        if not (waiting and why):
            return None
        missing = f"not every member has loaded {', '.join(waiting)} yet"
        return f"{why}; {next(iter(self.oversized.values()), missing)}"
