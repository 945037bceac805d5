"""Keys, values and lease ids as text."""

from __future__ import annotations

import base64
import binascii
import re
from typing import Any, NamedTuple

from zraft.text import printable, printable_bytes
lazy from zraft.client.values.arguments import ReadConsistency
lazy from zraft.protocol.client import Answer

MAX_EXCERPT = 200
_LEASE_ID = re.compile(r"(?:0[xX])?0*([0-9a-fA-F]{1,16})")


def decode(data: bytes, encoding: str | None) -> bytes:
    """Return the bytes that encoded text stands for; ValueError for bad base64 or hex."""
    if encoding == "hex":
        return binascii.unhexlify(b"".join(data.split()))
    if encoding == "base64":
        return base64.b64decode(b"".join(data.split()), validate=True)
    return data


def lease_id(text: str) -> int | None:
    """Return the lease that hexadecimal digits name, 0 for no lease; None for any other text."""
    found = _LEASE_ID.fullmatch(text)
    return int(found[1], 16) if found else None


def format_lease(lease: int) -> str:
    """Return a lease id as all commands print it. JSON has this text too, never a number."""
    return f"{lease:016x}"


def encode_text(data: bytes, encoding: str | None) -> tuple[str, str]:
    """Return a value as text and the name of the encoding: UTF-8 if it is that, else base64."""
    if encoding == "hex":
        return data.hex(), "hex"
    if encoding != "base64":
        try:
            return data.decode(), "utf8"
        except UnicodeDecodeError:
            pass
    return base64.b64encode(data).decode(), "base64"


def excerpt(text: str | bytes) -> str:
    """Return the start of a user's text, for a message."""
    start = text[:MAX_EXCERPT]
    more = "…" if len(text) > MAX_EXCERPT else ""
    return (printable_bytes(start) if isinstance(start, bytes) else printable(start)) + more


def key_fields(data: bytes) -> dict[str, Any]:
    """Return the JSON fields of a key; they name the encoding if it is not UTF-8."""
    key, encoding = encode_text(data, None)
    return {"key": key} if encoding == "utf8" else {"key": key, "key_encoding": encoding}


class ReadOptions(NamedTuple):
    """The revision, consistency level and staleness bound of a read."""

    revision: int = 0
    consistency: ReadConsistency = "linearizable"
    max_staleness: float | None = None

    def fields(self, answer: Answer) -> dict[str, Any]:
        """Return the JSON fields. The age of a stale read is null if the node cannot know it."""
        age = {"staleness_ms": answer.staleness_ms} if self.consistency == "stale" else {}
        return {"consistency": self.consistency, **age}
