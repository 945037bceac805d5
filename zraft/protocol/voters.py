"""The body of a leader's answer to a client's question: whom the client may count as witnesses."""

from __future__ import annotations

from typing import NamedTuple

import msgspec

from zraft.protocol.client import Natural
from zraft.protocol.entries import read


class Voters(NamedTuple):
    """The voters of the committed configuration at `index`."""

    index: Natural  # type: ignore[assignment]  # a field, not tuple.index
    ids: frozenset[Natural]


_decode = msgspec.msgpack.Decoder(Voters).decode


def encode_voters(voters: Voters) -> bytes:
    """Return the body of a leader's answer to a question."""
    return msgspec.msgpack.encode((voters.index, sorted(voters.ids)))


def decode_voters(body: bytes) -> Voters:
    """Decode the body of a leader's answer to a question; DecodeError if it is malformed."""
    voters: Voters = read(_decode, body, "a list of voters")
    return voters
