"""Refusals are replicated: every version of zraft must give the same code, text and digest.

A changed word would make nodes of two versions differ, and the one in the minority stop. So each
refusal is pinned here, as of the level at which it came. Add to this table; never change a line of
it. A text that has to change needs a new level (`zraft.machine.levels`).
"""

import ast
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from zraft.core.model import Command, EntryType
from zraft.machine.kv import refusals
from zraft.machine.kv.store import KV
from zraft.machine.levels import encode_level
from zraft.machine.replica import Replica
from zraft.machine.session_ops import SessionLimits, SessionOp, encode_op, encode_open
from zraft.protocol.client import Code
from zraft.protocol.entries import EntryCodec, pack

K, V = b"k", b"v"
OF_QUERIES = {
    refusals.UNKNOWN_QUERY,
    refusals.NO_HISTORY,
    refusals.NOT_A_WATCH,
    refusals.COMPACTED,
    refusals.IN_THE_FUTURE,
    refusals.NOT_KEPT,
}
"""Refusals of queries: they are one node's answer, and no result of an entry."""


class Pinned(NamedTuple):
    """What came of one entry: its result, and the digest of the replica after it."""

    text: str
    digest: int
    code: Code = Code.INVALID
    level: int = 1


def command(*fields: Any) -> Command:
    return Command(pack(list(fields)))


def session(body: bytes, session_id: int = 0, sequence: int = 0) -> Command:
    return Command(body, EntryType.SESSION, session_id, sequence)


def access(*fields: Any) -> Command:
    return Command(pack(list(fields)), EntryType.ACCESS)


def txn(*operations: Any, compares: Any = ()) -> Command:
    return command(4, list(compares), list(operations), [])


KEY, OTHER, HOST = (bytes([letter]) * 32 for letter in b"koh")
INVITE_ONE = access(1, KEY, b"join", b"b", 0, 1)

GETS = [txn([1, K + b"%d" % n, bytes(900_000)]) for n in range(3)]


def deep(levels: int) -> Any:
    """Return a transaction of so many, one in the other."""
    return [4, [], [deep(levels - 1)], []] if levels else [5, K]


REFUSALS: dict[str, tuple[Command | list[Command], Pinned]] = {
    "no MessagePack value": (
        Command(b"\xc1"),
        Pinned("not a command of the key-value store", 0x74107B728571280D),
    ),
    "no array": (
        Command(pack(7)),
        Pinned("not a command of the key-value store", 0x74107B728571280D),
    ),
    "an array without a kind": (
        command(),
        Pinned("not a command of the key-value store", 0x74107B728571280D),
    ),
    "an unknown command": (
        command(99, K),
        Pinned("a command that this version does not know", 0x47E4C5F74BCFFC63),
    ),
    "incr at level 1": (
        command(8, K, 1),
        Pinned("a command that this version does not know", 0x47E4C5F74BCFFC63),
    ),
    "too long": (
        Command(bytes(1 << 20)),
        Pinned("a command has at most 1044480 bytes", 0x65044022065B7E97),
    ),
    "too short": (
        command(1, K),
        Pinned("a command of the key-value store is too short", 0x55BDC8B935F67518),
    ),
    "an empty key": (command(1, b"", V), Pinned("a key is 1 to 8192 bytes", 0x88A76D3E7221CC77)),
    "a key that is text": (
        command(2, "k"),
        Pinned("not a command of the key-value store", 0x74107B728571280D),
    ),
    "a value that is a number": (command(1, K, 7), Pinned("a value is bytes", 0x821A42D620D3D97F)),
    "an expected value that is a number": (
        command(3, K, 7, V),
        Pinned("a value is bytes", 0x821A42D620D3D97F),
    ),
    "a txn without branches": (
        command(4, [], []),
        Pinned("a command of the key-value store is too short", 0x55BDC8B935F67518),
    ),
    "too many operations": (
        txn(*[[5, K]] * 129),
        Pinned("a list of at most 128 parts is expected", 0x7E6084B42B6180C5),
    ),
    "operations that are no list": (
        command(4, [], 7, []),
        Pinned("a list of at most 128 parts is expected", 0x7E6084B42B6180C5),
    ),
    "an unknown operation": (
        txn([99, K]),
        Pinned("an operation that this version does not know", 0x5E7EADF2EFD2A67B),
    ),
    "an operation without a key": (
        txn([5]),
        Pinned("a command of the key-value store is too short", 0x55BDC8B935F67518),
    ),
    "an unknown compare": (
        txn(compares=[[9, 1, K, V]]),
        Pinned("a compare that this version does not know", 0x01910C7F3BEB4372),
    ),
    "a compare with a negative number": (
        txn(compares=[[2, 1, K, -1]]),
        Pinned("a number is out of range", 0xD7CA22E9B31EE99B),
    ),
    "a range with an unknown flag": (
        txn([7, K, None, 0, 4]),
        Pinned("a range has a flag that this version does not know", 0x9D461F39F5CE92BF),
    ),
    "a range with a long end": (
        txn([6, K, bytes(9000)]),
        Pinned("an end of a range is at most 8192 bytes", 0xA6CA68F5D8E6B41B),
    ),
    "a key changed twice": (
        txn([1, K, V], [2, K]),
        Pinned("a transaction changes a key twice", 0x1AA81DFD4B469E28),
    ),
    "gets that do not fit": (
        [*GETS, txn(*[[5, K + b"%d" % n] for n in range(3)])],
        Pinned("the gets of a transaction have more than 2097152 bytes", 0xB358AE12B7B2662A),
    ),
    "a session's body that is no MessagePack": (
        session(b"\xc1"),
        Pinned("not a MessagePack value", 0xA1334505A2648CEF),
    ),
    "a session's body that is no array": (
        session(pack(7)),
        Pinned("not something that can be done to a session", 0x369ADAAC9F3E5E1D),
    ),
    "a session's body that holds text": (
        session(pack(["x"])),
        Pinned(
            "a session's entry holds something that is not a natural number", 0x70116EBDFB2786BC
        ),
    ),
    "an unknown session operation": (
        session(pack([99])),
        Pinned(
            "something to be done to a session that this version does not know", 0x46CFEFC056467261
        ),
    ),
    "a session without terms": (
        session(pack([1, 0, 0, 0])),
        Pinned("a session is opened without its terms", 0x08126E43802AFE46),
    ),
    "an unknown session": (
        session(encode_op(SessionOp.KEEP), 77),
        Pinned(
            "the session is unknown, expired or closed, or its client needs this result no more",
            0x0A3B3384A9312CAC,
            Code.SESSION_EXPIRED,
        ),
    ),
    "a command of an unknown session": (
        Command(pack([1, K, V]), session=77, sequence=1),
        Pinned(
            "the session is unknown, expired or closed, or its client needs this result no more",
            0x0A3B3384A9312CAC,
            Code.SESSION_EXPIRED,
        ),
    ),
    "a command that was withdrawn": (
        [
            session(encode_open(SessionLimits())),
            session(encode_op(SessionOp.RESOLVE), 1, 5),
            Command(pack([1, K, V]), session=1, sequence=5),
        ],
        Pinned(
            "it was not applied, and was withdrawn when somebody asked what became of it",
            0x0DB92D16C7A80A97,
            Code.WITHDRAWN,
        ),
    ),
    "a command whose result was acknowledged": (
        [
            session(encode_open(SessionLimits())),
            Command(pack([1, K, V]), session=1, sequence=5, ack_below=9),
        ],
        Pinned(
            "the session is unknown, expired or closed, or its client needs this result no more",
            0x01C0B04E50C0DAF9,
            Code.SESSION_EXPIRED,
        ),
    ),
    "incr by text": (
        command(8, K, b"1"),
        Pinned("a key is incremented by an integer of 64 bits", 0x65F5BAA006E3B05E, level=2),
    ),
    "incr of text": (
        [command(1, K, V), command(8, K, 1)],
        Pinned("the value is not an integer of 64 bits", 0xCE5196119AC5C6F0, level=2),
    ),
    "incr beyond 64 bits": (
        [command(1, K, b"9223372036854775807"), command(8, K, 1)],
        Pinned("the sum does not fit into 64 bits", 0xCE5E6E684C54B7ED, level=2),
    ),
    "a change of keys at level 2": (
        access(1, KEY, b"client", b"laptop", 0, 0),
        Pinned("", 0x22582A065890DE33, Code.OK, level=2),
    ),
    "an unknown change of keys": (
        access(9, KEY),
        Pinned("not a change of the keys that this version knows", 0x796550F18A8B10A7, level=3),
    ),
    "a short key": (
        access(2, b"k"),
        Pinned("not a change of the keys that this version knows", 0x796550F18A8B10A7, level=3),
    ),
    "too many uses": (
        access(1, KEY, b"join", b"b", 0, 65),
        Pinned("not a change of the keys that this version knows", 0x796550F18A8B10A7, level=3),
    ),
    "a host's key without a host": (
        access(1, KEY, b"host", b"b", 0, 0),
        Pinned("a key has the role admin, client, reader or join", 0x2CCDE9358F6B8C13, level=3),
    ),
    "a key that was revoked": (
        [access(2, KEY), access(1, KEY, b"client", b"laptop", 0, 0)],
        Pinned("the key was revoked, which is for good", 0x307937E12B69BDD2, level=3),
    ),
    "a key with another role": (
        [access(1, KEY, b"reader", b"laptop", 0, 0), access(1, KEY, b"admin", b"laptop", 0, 0)],
        Pinned("the key has another role or label already", 0xC39A8F9CBB0F9643, level=3),
    ),
    "more keys than fit": (
        [access(1, b"%032d" % n, b"client", b"", 0, 0) for n in range(1001)],
        Pinned("there are 1000 keys already", 0x1AD86CEE2A763EA0, level=3),
    ),
    "an invitation that is none": (
        [access(1, KEY, b"admin", b"laptop", 0, 0), access(3, KEY, HOST)],
        Pinned("the invitation is unknown, revoked or over", 0xB29BECE6BC67A166, level=3),
    ),
    "an invitation that is over": (
        [access(1, KEY, b"join", b"b", 1000, 0), access(3, KEY, HOST)],
        Pinned("the invitation is unknown, revoked or over", 0x41EE690BFB387648, level=3),
    ),
    "an invitation of a host that was revoked": (
        [INVITE_ONE, access(2, HOST), access(3, KEY, HOST)],
        Pinned("the key of the host was revoked", 0xABF2ED5F66069A84, level=3),
    ),
    "an invitation that was used up": (
        [INVITE_ONE, access(3, KEY, HOST), access(3, KEY, HOST), access(3, KEY, OTHER)],
        Pinned("the invitation was used as often as it may be", 0x2BFB9CD86D5E8942, level=3),
    ),
    "a compaction to a revision that is not there": (
        [command(1, K, V), command(9, 3)],
        Pinned("the revision to compact to is not there yet", 0x5C435FE782390F9B, level=4),
    ),
    "a compaction to a compacted revision": (
        [command(1, K, V), command(9, 2), command(9, 2)],
        Pinned("the revision to compact to was compacted already", 0x658E32775FD8BA67, level=4),
    ),
    "a deep transaction": (
        Command(pack(deep(9))),
        Pinned("transactions are nested at most 8 deep", 0x87CB4130DB1E780A, level=4),
    ),
    "a long transaction": (
        txn(*[[4, [], [[5, K]] * 128, []]] * 5),
        Pinned("a transaction has at most 512 operations in all", 0x4F2CB7F040C600A2, level=4),
    ),
    "a nested transaction at level 3": (
        txn([4, [], [], []]),
        Pinned("an operation that this version does not know", 0x747E1D9C9F12BE86, level=3),
    ),
    "a compare of a range at level 3": (
        txn(compares=[[17, 1, K, V, V]]),
        Pinned("a compare that this version does not know", 0x17907C28EB2B5B7D, level=3),
    ),
    "a compare of too many keys": (
        [
            *[txn(*[[1, b"%d-%d" % (n, m), V] for m in range(128)]) for n in range(79)],
            txn(compares=[[18, 1, b"", 1, b""]]),
        ],
        Pinned("the ranges to compare have more than 2000 keys", 0x90A369EEBCF347A5, level=4),
    ),
    "a put that does not say whether": (
        command(11, K, V, 0, 0, 0),
        Pinned("a command of the key-value store lacks a yes or no", 0x6D3E8782FF5EE9EF, level=4),
    ),
    "a put that keeps what is not there": (
        command(11, K, None, 0, False, 0),
        Pinned(
            "a put keeps the value or lease of a key that does not exist",
            0xB18CF825FE8E1CDC,
            level=4,
        ),
    ),
    "a put with an unknown lease": (
        command(11, K, V, 7, False, 0),
        Pinned("the lease does not exist, or it has ended", 0x8DDF39584987E52E, level=4),
    ),
    "a put with a long time to live": (
        command(11, K, V, 0, False, 10**13),
        Pinned(
            "a lease lasts for at least 1 ms and at most 285 years", 0x1209A373F51F0354, level=4
        ),
    ),
    "a time to live in a transaction": (
        txn([11, K, V, 0, False, 9]),
        Pinned(
            "a key gets a lease of its own only outside of transactions",
            0x0376B84920A8C86F,
            level=4,
        ),
    ),
    "a lease that exists": (
        [command(13, 9, 7), command(13, 9, 7)],
        Pinned("the lease exists already", 0xF7B924B5AC361CE4, level=4),
    ),
    "a put into a full store": (
        [command(10, 9, 9, 9, 1), command(1, K, V), command(1, K, V)],
        Pinned("the store is full: delete keys, then compact it", 0x5BD5411C9862EF88, level=4),
    ),
    "a put into a full store at level 5": (
        [command(10, 9, 9, 9, 1), command(1, K, V), command(1, K, V + V)],
        Pinned(
            "the store is full: keys take 452 and leases 0 of 1 bytes", 0x307C36D5AFAC5832, level=5
        ),
    ),
    "a delete of all at level 4": (
        txn([22, K, None, False]),
        Pinned("an operation that this version does not know", 0x841EFDAA0BB011CF, level=4),
    ),
    "a delete whose items the history cannot retain": (
        [command(10, 9, 9, 9, 1 << 30), *GETS, txn([22, b"", b"", True])],
        Pinned(
            "the items to delete and return have more than 2097152 bytes",
            0x85B258138ACF0C00,
            level=5,
        ),
    ),
    "a command that is too large at level 4": (
        command(1, K, bytes(1 << 20)),
        Pinned("a command has at most 1044480 bytes", 0x8AA48FD92238E9EB, level=4),
    ),
    "a command that is too large at level 5": (
        command(1, K, bytes(1600 << 10)),
        Pinned("a command has at most 1638400 bytes", 0xB5E79D1D6A82C203, level=5),
    ),
    "an advance at level 4": (
        command(20, 7),
        Pinned("a command that this version does not know", 0x6D8515AE67AD67B7, level=4),
    ),
    "a compaction at level 3": (
        [command(1, K, V), command(9, 2)],
        Pinned("a command that this version does not know", 0xC99D0F8522CE707C, level=3),
    ),
}


def apply_all(commands: list[Command], level: int) -> tuple[Code, str, int]:
    """Apply commands to a new replica; return code, text and digest of the last one."""
    replica, codec = Replica(KV()), EntryCodec()
    if level > 1:
        commands = [Command(encode_level(level), EntryType.LEVEL), *commands]
    for index, one in enumerate(commands, 1):
        payload = codec.encode(one, term=1, log_time_ms=index * 1000)
        outcome = replica.apply(index, payload)
    return outcome.code, outcome.result.decode(), replica.digest()


@pytest.mark.parametrize("name", REFUSALS)
def test_a_refusal_is_the_same_in_every_version(name: str) -> None:
    """Code, text and digest; see the module."""
    entries, pinned = REFUSALS[name]
    commands = entries if isinstance(entries, list) else [entries]
    code, text, digest = apply_all(commands, pinned.level)
    assert (code, text, f"{digest:016x}") == (pinned.code, pinned.text, f"{pinned.digest:016x}")


def test_every_refusal_of_the_store_is_pinned() -> None:
    """Each constant of `refusals` starts a text of the table above."""
    texts = [pinned.text for _, pinned in REFUSALS.values()]
    listed = {text for name, text in vars(refusals).items() if name.isupper()} - OF_QUERIES
    assert refusals.FULL in listed
    assert {start for start in listed if not any(t.startswith(start) for t in texts)} == set()


def test_the_store_spells_no_refusal_outside_the_list() -> None:
    """Each `CommandError` takes its text from `refusals`."""
    raised = [
        ast.unparse(node.args[0])
        for path in Path(refusals.__file__).parent.glob("*.py")
        for node in ast.walk(ast.parse(path.read_text()))
        if isinstance(node, ast.Call) and ast.unparse(node.func) in {"CommandError", "NoHistory"}
    ]
    assert len(raised) > 30
    assert [text for text in raised if not text.startswith("refusals.")] == []


def test_the_oldest_revision_is_read_from_its_refusal() -> None:
    assert refusals.oldest_revision(refusals.compacted(17)) == 17
    assert refusals.oldest_revision(refusals.future_revision(9, 3)) is None
    assert refusals.oldest_revision("17") is None
