"""The bodies of a watched query and of its reply (docs/internals/protocol.md)."""

from typing import Annotated

import msgspec

from zraft.protocol.entries import read

FINGERPRINT_BYTES = 16

TOO_SLOW = "the query keeps taking longer than"
"""The start of the refusal that ends the watches of a slow query."""

Fingerprint = Annotated[bytes, msgspec.Meta(max_length=FINGERPRINT_BYTES)]
"""A hash of a query's result, which is the same on all nodes."""


class WatchedQuery(msgspec.Struct, frozen=True, array_like=True):
    """Asks for the result of `query` as soon as it is not the one that the client has `seen`."""

    query: bytes
    seen: Fingerprint = b""


class QueryNews(msgspec.Struct, frozen=True, array_like=True):
    """A new result. Without a `fingerprint` there is none yet, and the client asks again."""

    fingerprint: Fingerprint = b""
    result: bytes = b""


_decode_watched_query = msgspec.msgpack.Decoder(WatchedQuery).decode
_decode_query_news = msgspec.msgpack.Decoder(QueryNews).decode


def decode_watched_query(body: bytes) -> WatchedQuery:
    """Decode the body of a watched query; DecodeError if it is malformed."""
    return read(_decode_watched_query, body, "a watched query")


def decode_query_news(body: bytes) -> QueryNews:
    """Decode the body of the reply to a watched query; DecodeError if it is malformed."""
    return read(_decode_query_news, body, "the reply to a watched query")
