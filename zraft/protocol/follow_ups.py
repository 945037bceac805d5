"""A follow-up is a question with a body: a client asks a node about its requests there.

The answer is a map, which the answer to a question without a body cannot be mistaken for.
"""

import msgspec

from zraft.protocol.client import Natural
from zraft.protocol.entries import read


class FollowUp(msgspec.Struct, frozen=True, array_like=True):
    """`abandoned` has the ids of reads whose callers have stopped waiting."""

    abandoned: list[Natural]
    wants_answer: bool


class HeldRequests(msgspec.Struct, frozen=True):
    """The ids of a connection's requests that a node is going to answer itself.

    Those `in_work` are queries that need only the node's time. Those `waiting` need other nodes.
    """

    in_work: list[Natural] = []
    waiting: list[Natural] = []


_decode_follow_up = msgspec.msgpack.Decoder(FollowUp).decode
_decode_held = msgspec.msgpack.Decoder(HeldRequests).decode


def decode_follow_up(body: bytes) -> FollowUp:
    """Decode the body of a question; DecodeError if it is malformed."""
    return read(_decode_follow_up, body, "a follow-up")


def decode_held(body: bytes) -> HeldRequests:
    """Decode the answer to a follow-up; DecodeError if it is malformed."""
    return read(_decode_held, body, "a list of held requests")
