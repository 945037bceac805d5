"""The voters that a client may ask to confirm a read, each with its newest process."""

from typing import NamedTuple

import msgspec

from zraft.protocol.client import Natural
from zraft.protocol.entries import read


class Voters(NamedTuple):
    """The voters of the committed configuration at `index`."""

    index: Natural  # type: ignore[assignment]  # a field, not tuple.index
    ids: frozenset[Natural]


_decode = msgspec.msgpack.Decoder(Voters).decode


def process_id(incarnation: int, random_id: int) -> int:
    """Return the `index` of a process's answers to questions."""
    return incarnation << 32 | random_id


def incarnation_of(process: int) -> int:
    """Return the incarnation in a `process_id`."""
    return process >> 32


def encode_voters(voters: Voters) -> bytes:
    """Return the body of a leader's answer to a question."""
    return msgspec.msgpack.encode((voters.index, sorted(voters.ids)))


def decode_voters(body: bytes) -> Voters:
    """Decode the body of a leader's answer to a question; DecodeError if it is malformed."""
    voters: Voters = read(_decode, body, "a list of voters")
    return voters
