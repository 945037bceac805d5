"""Raft's value types: ids, entries, the hard state, the configuration.

Batches are columns, not rows. A batch of log entries is one `Entries` value with two parallel
lists, terms and payloads, so the hot path moves slices of lists and creates no object per entry. A
payload is an entry encoded once, by the leader that proposed it (`EntryCodec`). The same bytes go
into every AppendEntries and every log on disk. The core reads only log times and configurations
from payloads, through that codec.

Indices count from 1. Index 0 with term 0 is before the first entry.
"""

from collections.abc import Iterable, Iterator, Sequence
from enum import Enum, IntEnum, StrEnum
from itertools import repeat
from typing import NamedTuple, Protocol

from zraft.core.records import new_record

MemberId = int
"""A member: 64 random bits, created with its data directory; 0 means no member."""

NOBODY: MemberId = 0

LEAP = 10**12
"""A restored cluster continues at the next multiple of this, which writes never reach."""
MAX_MEMBERS = 64
"""Members of all kinds in one configuration, including those that leave while it is joint."""
MAX_ENTRY_BYTES = (4 << 20) - 1024
"""The largest entry that a frame between peers can carry, with room for the frame's header."""
MAX_TERM_STARTS = 64
"""How many terms back members compare their histories, where the log itself is compacted."""


class Role(Enum):
    """The role of a node (Raft §5.1; pre-candidate: thesis §9.6)."""

    FOLLOWER = "follower"
    PRE_CANDIDATE = "pre-candidate"
    CANDIDATE = "candidate"
    LEADER = "leader"


class Reason(StrEnum):
    """Why a node changes its role, or starts or abandons an election. Events carry these values."""

    TIMEOUT = "timeout"  # no contact with a leader for an election timeout
    HINT = "hint"  # the leader's process is gone
    PRE_VOTE_WON = "pre_vote_won"
    CAMPAIGN = "campaign"  # an operator asked for it
    TRANSFER = "transfer"  # the leader asked for it
    ELECTION_WON = "election_won"

    HIGHER_TERM = "higher_term"
    LEADER_FOUND = "leader_found"
    REFUSED = "refused"
    VOTED = "voted"  # it granted another candidate its vote
    YIELDED = "yielded"  # it lets another node campaign first
    QUORUM_LOST = "quorum_lost"
    STEP_DOWN = "step_down"  # an operator asked for it
    STOP = "stop"
    DIVERGED = "diverged"  # its state differs from the majority's
    DEMOTED = "demoted"
    REMOVED = "removed"


class EntryType(IntEnum):
    """What a log entry is for. The numbers are used on disk and on the wire."""

    COMMAND = 1  # opaque bytes for the state machine
    NOOP = 2  # the first entry of each term (thesis §6.4)
    CONFIG = 3  # a configuration (Raft §6)
    SESSION = 4  # opens, keeps alive or closes a client session (thesis §6.3)
    BARRIER = 5  # goes through the log and changes nothing
    LEVEL = 6  # raises the level of the replicated state (zraft.machine.levels)
    ACCESS = 7  # adds, revokes or uses an access key (zraft.machine.authorized_keys)
    USERS = 8  # changes users, roles or their rights (zraft.machine.rights)
    HOLD = 9  # holds or releases the commands of the user's code (zraft.machine.holds)


class EntryId(NamedTuple):
    """Index and term together identify an entry (Log Matching)."""

    index: int  # type: ignore[assignment]  # a field, not tuple.index
    term: int


class Entries(NamedTuple):
    """Entries without gaps: `terms[i]` and `payloads[i]` belong to `first_index + i`.

    Never mutated after creation. `len(e.terms) == len(e.payloads)`. If both are empty,
    `last_index == first_index - 1`.
    """

    first_index: int
    terms: list[int]
    payloads: list[bytes]

    @property
    def last_index(self) -> int:
        """Index of the last entry, or `first_index - 1` if there is none."""
        return self.first_index + len(self.terms) - 1


class Fetch(NamedTuple):
    """A request for entries whose payloads are only on disk (`zraft.core.window`)."""

    peer: MemberId  # that lacks them; NOBODY: they are to be applied here
    term: int  # in which it was made
    first_index: int
    last_index: int


class _CommandFields(NamedTuple):
    body: bytes
    type: EntryType = EntryType.COMMAND
    session: int = 0
    sequence: int = 0
    ack_below: int = 0


class Command(_CommandFields):
    """A proposal for the log: the entry's header fields (thesis §6.3) and its body.

    `session` 0 means no session; `ack_below` and `sequence` are then 0.
    """

    __slots__ = ()
    user = 0
    """Whose rights it needs; 0 for no check. This is no field, because programs unpack those."""
    stamp_ms = 0
    """The leader's wall clock, for a user's code; 0 for none. This is no field either."""
    given_up = 0
    """How many writes its client had given up when it sent this one. Nor is this a field."""
    is_plain = True
    """Whether it has only its fields."""

    def of_user(self, user: int) -> Command:
        """Return the same command for a user."""
        return self._longer(user, self.stamp_ms, self.given_up)

    def stamped(self, stamp_ms: int) -> Command:
        """Return the same command with a reading of the wall clock."""
        command = new_record(_LongerCommand, self)  # `_longer`, without a call for each command
        command.user, command.stamp_ms, command.given_up = self.user, stamp_ms, self.given_up
        return command

    def after_giving_up(self, given_up: int) -> Command:
        """Return the same command of a client that has given up this many writes."""
        return self._longer(self.user, self.stamp_ms, given_up)

    def _longer(self, user: int, stamp_ms: int, given_up: int) -> Command:
        command = new_record(_LongerCommand, self)
        command.user, command.stamp_ms, command.given_up = user, stamp_ms, given_up
        return command


class _LongerCommand(Command):
    """A command with room for its own `user`, `stamp_ms` and `given_up`."""

    is_plain = False


def commands_from_columns(
    bodies: Iterable[bytes], session: int, sequences: Iterable[int], acks_below: Iterable[int]
) -> Iterator[Command]:
    """Return commands of one session for the state machine, without Python code for each."""
    rows = zip(bodies, repeat(EntryType.COMMAND), repeat(session), sequences, acks_below)
    return map(new_record, repeat(Command), rows)


class EntryCodec(Protocol):
    """Creates payloads. It is injected, because the core must not import a codec."""

    def encode_all(
        self, commands: Sequence[Command], *, term: int, log_time_ms: int
    ) -> list[bytes]:
        """Return each payload: `[type, term, log_time_ms, session, sequence, ack_below, body]`."""
        ...

    def log_time_ms(self, payload: bytes) -> int:
        """Return the log time that a payload carries."""
        ...

    def configurations(self, payloads: Sequence[bytes]) -> list[tuple[int, Configuration]]:
        """Return position and configuration of each CONFIG entry, with `index` still 0.

        This is on the path of every append: for a payload of another type, it looks at one byte.
        """
        ...

    def encode_configuration(self, configuration: Configuration) -> bytes:
        """Return the body of a CONFIG entry, which does not include `index`."""
        ...


class HardState(NamedTuple):
    """The state that must be durable before any response is sent (Raft Fig. 2)."""

    term: int = 0
    voted_for: MemberId = NOBODY


class MemberInfo(NamedTuple):
    """A member's name and transport details. The core only stores them.

    With tcp, `address` is where the member listens (`zraft.topology.addresses`) and `key` is the
    public key of its host. Both are empty with ipc, where the name determines the socket path.
    """

    member_id: MemberId
    name: str
    address: str = ""
    key: bytes = b""


class Configuration(NamedTuple):
    """The voters and learners of a cluster (Raft §6, thesis ch. 4). All tuples are sorted.

    While the voters are changing, the configuration is joint: `voters` are the new ones, `outgoing`
    the old ones, and every decision needs a majority of each. A member in both `outgoing` and
    `learners` still votes as an old voter, and will then be a learner. `voters` and `learners` have
    no member in common. `joining` lists the learners that the leader promotes automatically once
    they have caught up. `members` has the name of each member; the core does not need it.

    `index` is the entry that holds this configuration, or 0 if it was created with the cluster.
    """

    voters: tuple[MemberId, ...]
    index: int = 0  # type: ignore[assignment]  # a field, not tuple.index
    outgoing: tuple[MemberId, ...] = ()
    learners: tuple[MemberId, ...] = ()
    joining: tuple[MemberId, ...] = ()
    members: tuple[MemberInfo, ...] = ()

    @property
    def is_joint(self) -> bool:
        """Whether decisions need two majorities."""
        return bool(self.outgoing)

    @property
    def electorate(self) -> tuple[MemberId, ...]:
        """Every member whose vote counts in one of the majorities, sorted."""
        if not self.outgoing:
            return self.voters
        return tuple(sorted({*self.voters, *self.outgoing}))

    @property
    def everybody(self) -> tuple[MemberId, ...]:
        """Every member that receives the log, sorted."""
        if not self.outgoing and not self.learners:
            return self.voters
        return tuple(sorted({*self.voters, *self.outgoing, *self.learners}))


class ChangeKind(IntEnum):
    """One step of a change of membership."""

    ADD = 1  # as a learner that is promoted automatically once it has caught up
    ADD_LEARNER = 2  # as a learner that stays one
    PROMOTE = 3
    DEMOTE = 4
    REMOVE = 5
    UPDATE = 6  # a new name, address or key; the voters do not change


class MemberChange(NamedTuple):
    """One step. Several steps in one request are one change, for example to replace a member."""

    kind: ChangeKind
    member: MemberInfo


class SnapshotMeta(NamedTuple):
    """A snapshot's metadata. The snapshot holds the state after the entry (index, term).

    `size_bytes` and `crc` describe the whole file. Two snapshots with equal values are equal byte
    for byte, so a transfer can continue with another sender's copy.
    """

    index: int  # type: ignore[assignment]  # a field, not tuple.index
    term: int
    configuration: Configuration
    log_time_ms: int = 0
    digest: int = 0
    size_bytes: int = 0
    crc: int = 0

    @property
    def last_id(self) -> EntryId:
        """The last entry that it covers."""
        return EntryId(self.index, self.term)


class Settings(NamedTuple):
    """Raft's settings; times are in milliseconds, sizes in bytes.

    `Raft` checks these rules: `1 <= election_min_ms <= election_max_ms`,
    `heartbeat_ms <= election_min_ms / 2`, `lease` needs `check_quorum`, and
    `trailing_bytes <= held_bytes`.

    A node turns `thrifty` on by default. Here it is off, because to a bare core whose clock stands
    still, all writes are one burst.

    With `window_bytes`, the caller must answer `Ready.fetches`, and call `Raft.release_applied`.
    """

    election_min_ms: int = 150
    election_max_ms: int = 300
    heartbeat_ms: int = 50
    pre_vote: bool = True
    check_quorum: bool = True
    disconnect_hint: bool = True
    lease: bool = False
    lease_drift_percent: int = 10  # how much shorter a lease is than the promise behind it
    hint_ends_promise: bool = True  # False with tcp: a refused connection proves nothing there
    max_inflight_messages: int = 64
    max_inflight_bytes: int = 1 << 20
    max_batch_bytes: int = 256 << 10
    apply_batch_entries: int = 1000
    apply_batch_bytes: int = 1 << 20
    trailing_entries: int = 10_000  # kept after a snapshot, even if no follower needs it
    trailing_bytes: int = 16 << 20
    held_bytes: int = 64 << 20  # kept after it for followers that are catching up
    steady_ms: int = 0  # how long a learner must respond without a gap before it is promoted
    level: int = 1  # the highest level that this node can run; the core only announces it
    class_version: int = 0  # the same for a user's class, or a fingerprint of several
    thrifty: bool = False  # in a burst of writes, send only what a client waits for
    burst_commits: int = 8  # how many commits in close succession make a burst
    window_bytes: int | None = None  # of applied entries that stay in memory; None: all of them


class _ReleasedFields(NamedTuple):
    sizes: Sequence[int]  # of each payload
    configurations: Sequence[Configuration]  # in those entries, with their indices


class Released(_ReleasedFields):
    """What a start keeps of the first entries of the log, instead of their payloads."""

    user_changes: Sequence[tuple[int, bytes]] = ()
    """The index and payload of each USERS entry. It is no field, because programs unpack those."""

    def __new__(
        cls,
        sizes: Sequence[int],
        configurations: Sequence[Configuration],
        user_changes: Sequence[tuple[int, bytes]] = (),
    ) -> Released:
        """Take the two fields, and the changes of users."""
        released = super().__new__(cls, sizes, configurations)
        released.user_changes = user_changes
        return released


class Recovered(NamedTuple):
    """The state recovered from disk. The log starts at index 1 or after a snapshot.

    `configuration` is the one before the first entry: the snapshot's, or the base. With a
    `snapshot`, `entries` may start before its end (for followers that lag) but never after it, and
    `compacted` names the entry before the first one.

    Only a storage that was given a window returns `released`. The payloads that it describes are
    empty in `entries`; the last entry is never among them.
    """

    hard_state: HardState
    configuration: Configuration
    entries: Entries
    compacted: EntryId = EntryId(0, 0)
    snapshot: SnapshotMeta | None = None
    released: Released = Released((), ())


class Random(Protocol):
    """The injected generator: `random.Random` fits. The core only calls `random()`."""

    def random(self) -> float:
        """Return a float in [0, 1)."""
        ...


def quorum_size(voters: Sequence[MemberId]) -> int:
    """Return how many voters make a majority: n // 2 + 1."""
    return len(voters) // 2 + 1
