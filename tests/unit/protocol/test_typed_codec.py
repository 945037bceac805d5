"""The typed codec: the bytes of version 1, longer arrays of newer programs, lengths that lie."""

import sys
import tracemalloc
from collections.abc import Callable, Iterator
from typing import Any

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from zraft.core.model import Command, Configuration, EntryType, MemberInfo
from zraft.errors import DecodeError
from zraft.machine.base import CommandError
from zraft.machine.kv import commands
from zraft.protocol import entries, wire
from zraft.protocol.client import Code, Flag, Reply, Request
from zraft.protocol.wire import MAX_REQUEST_BYTES

CLUSTER = b"cluster8"
REQUEST = Request(1, 2, 3, 1, 5000, 0, 0, b"body", 9)
REPLY = Reply(1, 0, 2, 3, 4, 5, b"body", 6, 7)
ENTRY = entries.EntryCodec().encode(Command(b"x"), term=7, log_time_ms=5)
CONFIGURATION = Configuration((1, 2), 0, (), (3,), (3,), (MemberInfo(1, "n1", "here"),))

leaves = (
    st.none()
    | st.booleans()
    | st.integers(-(1 << 63), entries.MAX_U64)
    | st.floats(allow_nan=False)
    | st.text(max_size=40)
    | st.binary(max_size=300)
    | st.sampled_from([*Code, *EntryType, Flag.BARRIER | Flag.SESSION])
)
values = st.recursive(leaves, lambda inner: st.lists(inner, max_size=20) | st.tuples(inner, inner))


@pytest.mark.slow
@given(values)
def test_the_encoder_makes_the_bytes_that_msgpack_makes(value: object) -> None:
    """Entries, results and digests are compared between nodes, whichever encoder made them."""
    assert entries.pack(value) == msgpack.packb(value, use_bin_type=True)


def longer(data: bytes) -> bytes:
    """Return an array with two more fields, as a newer program may write it."""
    return entries.pack([*entries.unpack(data), "new", [1, 2]])


def test_longer_requests_and_replies_are_read_and_their_rest_is_ignored() -> None:
    """Items grow as frames do."""
    frame = [1, wire.KIND_CLIENT_REQUESTS, CLUSTER, [[*REQUEST, {}, "new"], REQUEST], 5]
    assert wire.decode_requests(entries.pack(frame)) == (CLUSTER, [REQUEST, REQUEST])
    frame = [1, wire.KIND_CLIENT_REPLIES, CLUSTER, [REPLY, [*REPLY, None]]]
    assert wire.decode_replies(entries.pack(frame)) == (CLUSTER, [REPLY, REPLY])


def test_requests_and_replies_of_the_first_version_are_read() -> None:
    """They end where `max_staleness_ms` and `delay_ms` came later."""
    frame = [1, wire.KIND_CLIENT_REQUESTS, CLUSTER, [REQUEST[:8]]]
    assert wire.decode_requests(entries.pack(frame))[1] == [REQUEST._replace(max_staleness_ms=0)]
    frame = [1, wire.KIND_CLIENT_REPLIES, CLUSTER, [REPLY[:7]]]
    assert wire.decode_replies(entries.pack(frame))[1] == [Reply(*REPLY[:7])]


def test_longer_entries_and_configurations_are_read() -> None:
    """They lie on disks, and a newer program may have written them."""
    assert entries.decode_entry(longer(ENTRY)) == entries.decode_entry(ENTRY)
    body = entries.encode_configuration(CONFIGURATION)
    assert entries.decode_configuration(longer(body)) == CONFIGURATION


PEER_HEADER = [1, wire.KIND_APPEND_ENTRIES, 0, CLUSTER, 1, 2, 3, 4, 5, 6, 7]


def after(values_before: list[Any], tail: bytes, length: int) -> bytes:
    """Return an array of `length` values: some, and then whatever `tail` is."""
    return b"\xdc" + length.to_bytes(2, "big") + b"".join(map(entries.pack, values_before)) + tail


def read_message(frame: bytes) -> object:
    """Return the message in a frame."""
    return wire.decode_message(*wire.decode_header(frame))


@pytest.mark.parametrize(
    "lie", [b"\xdd\xff\xff\xff\xff", b"\xdd\x00\x00\xff\xff" * 500, b"\xc6\xff\xff\xff\xff"]
)
@pytest.mark.parametrize(
    ("decode", "frame"),
    [
        (read_message, lambda lie: after([*PEER_HEADER, 10, 6, 9, 3], lie, 16)),
        (read_message, lambda lie: after([*PEER_HEADER, 10, 6, 9, 3, []], lie, 17)),
        (wire.decode_requests, lambda lie: after([1, 32, CLUSTER], lie, 4)),
        (wire.decode_replies, lambda lie: after([1, 33, CLUSTER], lie, 4)),
        (entries.decode_entry, lambda lie: after([1, 2, 3, 4, 5, 6], lie, 7)),
        (entries.decode_configuration, lambda lie: lie),
    ],
)
def test_a_length_that_is_only_announced_costs_no_memory(
    decode: Callable[[bytes], object], frame: Callable[[bytes], bytes], lie: bytes
) -> None:
    """Four bytes can announce gigabytes: they are refused before anything is made for them."""
    data = frame(lie)
    tracemalloc.start()
    try:
        with pytest.raises(DecodeError):
            decode(data)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < 100_000


def test_a_frame_holds_no_more_items_than_an_array_may() -> None:
    """Small items would otherwise cost twenty times the bytes of their frame."""
    empty = [b""] * (entries.MAX_ENTRIES + 1)
    with pytest.raises(DecodeError):
        read_message(entries.pack([*PEER_HEADER, 10, 6, 9, 3, empty]))


def mutations(value: Any) -> Iterator[Any]:
    """Yield a command with something else at one place, left out or doubled, for every place."""
    yield from STRANGE
    if type(value) is list:
        for at, part in enumerate(value):
            yield value[:at] + value[at + 1 :]
            yield [*value[:at], part, *value[at:]]
            yield from ([*value[:at], other, *value[at + 1 :]] for other in mutations(part))


def damaged(data: bytes) -> Iterator[bytes]:
    """Yield a command cut off, with more behind it, and with each byte of its start changed."""
    yield from (data[:length] for length in range(min(len(data), 40)))
    yield data + b"\x00"
    for at in range(min(len(data), 12)):
        yield from (data[:at] + bytes((byte,)) + data[at + 1 :] for byte in range(256))


LONG = bytes(commands.MAX_KEY_BYTES + 1)
STRANGE: list[Any] = [
    *(None, True, False, -1, 0, 1, 2, 7, 8, 1 << 63, (1 << 64) - 1, 1.0, 1.5, "", "text", {}),
    *({"k": 1}, b"", b"k", LONG, LONG[1:], [], [[]], [1, b"x"], [b"x"] * 200),
    *(msgpack.ExtType(1, b"x"), msgpack.Timestamp(5)),
]
COMMANDS: list[list[Any]] = [
    [1, b"k", b"v"],
    [1, b"k", bytes(300)],
    [2, b"k"],
    [3, b"k", None, b"v"],
    [8, b"k", -5],
    [4, [[1, 1, b"k", b"v"]], [[1, b"k", b"w"], [7, b"a", b"z", 0, 0]], [[6, b"a", None]]],
]


def outcome(decode: Callable[[bytes, int], object], data: bytes, level: int) -> object:
    """Return the command, or the text of the refusal, which is a replicated result."""
    try:
        return decode(data, level)
    except CommandError as error:
        return str(error)


@pytest.mark.slow
def test_a_command_that_its_type_refuses_is_refused_in_the_words_of_the_checks() -> None:
    """Both ways say the same of every command, sound or not: nodes would part otherwise."""
    cases = [
        *(msgpack.packb(value) for command in COMMANDS for value in mutations(command)),
        *(data for command in COMMANDS for data in damaged(msgpack.packb(command))),
        *(b"\x93\xcc\x01\xc4\x01k\xc4\x01v", b"\x93\x01\xc6\x00\x00\x00\x01k\xc4\x01v"),
        *(b"\x93\x01" + b"\x91" * depth + b"\xc0" for depth in (3, 500, 5_000, 100_000)),
        *(b"\x93\x01\xc4\x01k" + b"\xdd\xff\xff\xff\xff" * times for times in (1, 500)),
        *(msgpack.packb([1, b"k", bytes(MAX_REQUEST_BYTES - room)]) for room in range(14)),
    ]
    refusals = set()
    for data in cases:
        for level in (1, 2):
            found = outcome(commands.decode_command, data, level)
            assert found == outcome(commands.decode_checked, data, level), data[:40]
            assert type(found) is type(outcome(commands.decode_checked, data, level))
            refusals.add(found if type(found) is str else "")
    assert len(refusals) > 10


def test_the_payloads_of_a_proposal_have_no_spare_room():
    proposal = [Command(bytes(256))] * 1000
    tracemalloc.start()
    try:
        payloads = entries.EntryCodec().encode_all(proposal, term=1, log_time_ms=0)
        allocated_bytes, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert allocated_bytes < 1.1 * sum(map(sys.getsizeof, payloads))
