"""Levels of the replicated state: how programs of different versions share one log.

Everything that is replicated belongs to a level: commands, refusals, entry types, session
operations, the fields of configurations, the sections of snapshots, and so the digest. The log says
which level is in force. Whatever version a node runs, at level N it makes exactly the bytes of
level N: a command of level N+1 is refused exactly as an older version would refuse it.

    level   first version   adds
    1       0.1.0           everything up to there
    2       0.2.0           `incr` of the key-value store; the level itself, in snapshots
    3       0.3.0           addresses and keys of the members; other keys (`authorized_keys`)
    4       0.4.0           history, leases and larger transactions of the key-value store
    5       0.5.0           stricter rules for replicated objects; leases that free what they held;
                            atomic deletes of any size and larger requests in the key-value store
    6       0.6.0           replicated objects take values whose stored form equals them;
                            the store's revision and its limit on transactions can be raised;
                            replicated objects beside the store; another base of zraft's exceptions
    7       0.7.0           users, roles and their rights (`zraft.machine.rights`)
    8       0.8.0           the hold of a deploy (`zraft.machine.holds`); the log can record the
                            version of a class again, with other commands; the leader's wall clock
                            in entries; full-text search in a database
    9       0.9.0           exceptions in results that depend on no version of msgspec or msgpack;
                            a hold names the code that it waits for; a class may change its commands
                            without a hold
    10      0.16.0          a write that its client has given up cannot follow a later one;
                            a field takes no collection or time zone that it would forget;
                            the leader keeps the queue of a SQLite database's writers

Each node announces the highest level that it can run. Once every member has, the leader appends a
LEVEL entry (`zraft.node.server.members.levels`), and from the entry after it the new level is in
force. It never decreases. A node that reads a level above its own stops before it applies anything
at that level.

The rules of every level stay, because stored logs and backups replay by them. Data of an earlier
release also keeps its level until all members are up, so checks of the level stay too.

To add something replicated: give it the next level here if the newest one has been released, and
branch on the level in force where it is applied.
"""

import zlib
from typing import NamedTuple, Protocol, runtime_checkable

import msgspec

from zraft._version import __version__
from zraft.core.model import LEAP as LEAP  # noqa: PLC0414
from zraft.errors import DecodeError, LevelError
from zraft.machine.apply import OnError
from zraft.machine.base import Ctx
from zraft.protocol.entries import naturals, pack, read, unpack


class Level(NamedTuple):
    """A level, and the first version that can run it."""

    number: int
    version: str


FIRST = Level(1, "0.1.0")
NEWEST = Level(10, "0.16.0")
_BETWEEN = (
    Level(2, "0.2.0"),
    Level(3, "0.3.0"),
    Level(4, "0.4.0"),
    Level(5, "0.5.0"),
    Level(6, "0.6.0"),
    Level(7, "0.7.0"),
    Level(8, "0.8.0"),
    Level(9, "0.9.0"),
)
_LEVELS = {level.number: level for level in (FIRST, *_BETWEEN, NEWEST)}

WITH_KEYS = 3
"""The level at which the log holds the members' addresses and the authorized keys."""

WITH_HISTORY = 4
"""The level at which the key-value store keeps its history."""

WITH_STRICT_OBJECTS = 5
"""The level at which a replicated object answers as the plain object would, or refuses."""

WITH_GUARDED_COMMANDS = 5
"""The level at which RecursionError and SystemExit in a command are results."""

WITH_KEY_TTL = 5
"""The level at which `incr` keeps a key's lease, and the lease of a `ttl` ends with its key."""

WITH_BULK = 5
"""The level at which the store takes larger requests, and deletes of any size are atomic."""

WITH_EQUAL_VALUES = 6
"""The level at which a replicated object stores an equal value for one that it cannot keep."""

WITH_PICKLABLE_ERRORS = 6
"""The level at which a result names `PicklableError` among the bases of zraft's exceptions."""

WITH_BACKUP_SETTINGS = 6
"""The level from which a backup records the settings, in a format that 0.5.0 cannot read."""

WITH_NEW_CREDENTIALS = 6
"""Every etcd gateway knows common names, and asks for credentials over ipc."""

WITH_ESCAPED_BATCHES = 6
"""The level from which a node may write batches of format 2 into its own log."""

WITH_RAISE = 6
"""The level at which a client can raise the revision of the key-value store."""

WITH_TXN_LIMIT = 6
"""The level at which the log says how many operations a transaction may have."""

WITH_OBJECTS = 6
"""The level at which replicated classes can live beside the key-value store."""

WITH_PAGED_MARK = 7
"""The level from which a node may write its mark in format 2."""

WITH_USERS = 7
"""The level at which the log holds users and roles, and an entry may name its user."""

WITH_SMALL_LEAP = 7
"""The level from which a restore keeps revisions below 10^14: 0.6.0 cannot read its backups."""

WITH_LAZY_COMPARES = 7
"""The level at which only the keys that a compare has to look at count against its limit."""

WITH_HOLDS = 8
"""The level at which the log can hold a class's commands, and record its shape again."""

WITH_CLOCK = 8
"""The level from which the leader stamps the entries of a user's code with its wall clock."""

WITH_HIDDEN_ADDRESSES = 8
"""The level at which the result of a failed command has no memory addresses."""

WITH_EXACT_ROW_SUMS = 8
"""The level at which row sums are exact, and migrations depend on neither build nor grouping."""

WITH_SCANS = 8
"""The level from which members compare scans of their tables before a leader sends them."""

WITH_COMPRESSED_SCHEMAS = 8
"""The level at which a LEVEL entry may hold the schema of a class compressed."""

MAX_PLAIN_SCHEMA_BYTES = 1 << 20
_ZLIB = b"\x78"  # the first byte of a compressed schema; a plain one is a MessagePack array

WITH_SHORT_PATHS = 8
"""The level from which a class's commands take fast paths, and so overflow at other depths."""

WITH_OWN_STACK_LIMIT = 8
"""The level from which the node's own depth does not add to the stack of a durable machine."""

WITH_FULL_TEXT = 8
"""The level at which a database may have tables of FTS5."""

WITH_DUMPS = 8
"""The level at which a database's schema may be what SQLite's `.schema` or `.dump` prints."""

WITH_OWN_ERRORS = 9
"""The level from which no library of zraft decides how a result names or encodes an exception."""

WITH_QUICK_FUNCTIONS = 9
"""The level from which SQL's dates and chance make fewer calls, and so overflow at other depths."""

WITH_DEFERRED_KEYS = 9
"""The level at which a database's script may have its foreign keys checked at its end."""

WITH_CLEARED_COPIES = 9
"""The level from which the snapshot of a database has zeros in its unused space."""

WITH_ROLLOUTS = 9
"""The level at which a hold names the code that it waits for."""

WITH_FREE_COMMANDS = 9
"""The level from which digests, and not signatures, decide whether a class may run the log."""

WITH_GIVEN_UP = 10
"""The level from which a session refuses a late copy of a write that its client has given up."""

WITH_PLAIN_DICTS = 10
"""The level from which a command is refused if a field would forget a collection's class."""

WITH_TURNS = 10
"""The level from which every leader lends its key to writers, and knows its predecessor's."""

REVISION_NS = 10_000
"""A restore skips one revision for each such time: no cluster sustains 100,000 a second."""


@runtime_checkable
class Levelled(Protocol):
    """A state machine whose commands depend on the level."""

    level: int
    """The level in force, which the replica sets: 1 at first."""

    def level_of(self, command: bytes) -> int:
        """Return the level that a command needs; 1 if it is malformed."""
        ...


class ClassVersion(NamedTuple):
    """A version of a user's replicated class, and the version of each command that it runs."""

    number: int
    commands: dict[str, int]
    schema: bytes = b""
    """From level 5 on, its signatures, field types and initial values: see `objects.schema`."""
    name: str = ""
    """Of a class beside the store; empty for the class that is the whole state machine."""


@runtime_checkable
class Versioned(Protocol):
    """A user's state machine that has versions of its own. They rise as levels do."""

    version: int
    """The version in force; 0 until the log names one."""
    newest_version: int
    schema: bytes
    """The schema of the version in force; empty until the log has one."""

    def describe(
        self, number: int, *, with_schema: bool = False, level: int = WITH_STRICT_OBJECTS
    ) -> ClassVersion:
        """Return what the leader writes into the log to put a version in force.

        Args:
            level: that of the entry, which decides how the schema records initial values.
        """
        ...

    def raise_version(self, version: ClassVersion, ctx: Ctx) -> None:
        """Put a version in force; LevelError if the installed code cannot run it."""
        ...

    def report_to(self, on_error: OnError | None) -> None:
        """Set the callback for bugs that the machine itself turns into results."""
        ...


@runtime_checkable
class Relocatable(Protocol):
    """A state machine that is notified when its state is restored into a new cluster."""

    def on_new_cluster(self, log_time_ms: int) -> None:
        """Prepare for the first entry. The lost cluster may have continued past this state."""
        ...


def leap(number: int) -> int:
    """Return the index or revision at which a restored cluster continues after this one."""
    return (number // LEAP + 1) * LEAP


def encode_level(number: int) -> bytes:
    """Return the body of the entry that raises the level: `[number, version]`.

    The version lets a program that is too old for the level name the version that it needs.
    """
    return pack([number, _LEVELS[number].version.encode()])


def encode_class_version(number: int, version: ClassVersion) -> bytes:
    """Return the body of a LEVEL entry that puts a level and a version of a class in force."""
    commands = [(name.encode(), since) for name, since in version.commands.items()]
    schema = version.schema
    if number >= WITH_COMPRESSED_SCHEMAS and len(schema) > MAX_PLAIN_SCHEMA_BYTES:
        schema = zlib.compress(schema, level=1)
    rest = filter(None, [schema, version.name.encode()])  # a named class has a schema
    return pack([number, _LEVELS[number].version.encode(), version.number, commands, *rest])


def decode_class_version(body: bytes) -> ClassVersion | None:
    """Return the version of a class that a LEVEL entry names, if it names one; DecodeError."""
    entry = read(_decode_entry, body, "a level")
    commands = {name.decode(errors="replace"): since for name, since in entry.commands}
    name = entry.name.decode(errors="replace")
    schema = entry.schema
    if schema.startswith(_ZLIB):
        try:
            schema = zlib.decompress(schema)
        except zlib.error as error:
            raise DecodeError("the schema of a class cannot be decompressed") from error
    version = ClassVersion(entry.class_version, commands, schema, name)
    return version if version.number else None


class _Entry(msgspec.Struct, array_like=True):
    level: int
    version: bytes
    class_version: int = 0
    commands: tuple[tuple[bytes, int], ...] = ()
    schema: bytes = b""
    name: bytes = b""


_decode_entry = msgspec.msgpack.Decoder(_Entry).decode


def decode_level(body: bytes) -> Level:
    """Decode the level in a LEVEL entry or in a snapshot's header; DecodeError."""
    fields = unpack(body)
    if type(fields) is not list or len(fields) < 2 or type(fields[1]) is not bytes:
        raise DecodeError("a level is an array of two or more")
    return Level(naturals(fields[:1], "a level")[0], fields[1].decode(errors="replace"))


def check_level(level: Level, where: str) -> None:
    """Refuse a level that this program does not know.

    Raises:
        LevelError: the level is newer than this program (exit 78).
    """
    if level.number > NEWEST.number:
        raise LevelError(
            f"this cluster runs at level {level.number}, which zraft {__version__} cannot",
            why=f"{where} raised it; this program knows the levels up to {NEWEST.number}",
            try_=f"install zraft {level.version} or newer on this host, then start the node or the"
            " command again",
        )
