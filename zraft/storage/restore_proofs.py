"""`tokens.json`: for whom a member has made tokens, and the tokens that it holds of others.

See `zraft.node.discovery.restore_proofs`. The record has a file of its own, because a release that
does not know it leaves it alone, while it would drop a field from `boot.json`.
"""

from pathlib import Path
from typing import Annotated, Literal

import msgspec

from zraft.storage.files import OS_FILES, DiskStep, Files, replace_file

TOKEN_FILE = "tokens.json"  # a name

Hex32 = Annotated[str, msgspec.Meta(pattern="^[0-9a-f]{64}$")]


class HeldToken(msgspec.Struct, frozen=True):
    """A token's secret key, and its maker: a node's name, and the public key of its host."""

    name: str
    host: Hex32
    secret: Hex32


class TokenRecord(msgspec.Struct, frozen=True, kw_only=True):
    """The content of the file. Token `n` of the `series` was made for member `made_for[n]`."""

    format: Literal[1] = 1
    series: Hex32
    made_for: tuple[str, ...] = ()
    held: tuple[HeldToken, ...] = ()


def read_tokens(directory: Path, *, files: Files = OS_FILES) -> TokenRecord | None:
    """Return the record in a member's directory; None if it is missing or unreadable."""
    try:
        return msgspec.json.decode(files.read(directory / TOKEN_FILE), type=TokenRecord)
    except OSError, msgspec.MsgspecError, UnicodeDecodeError:
        return None


def write_tokens(directory: Path, record: TokenRecord, *, files: Files = OS_FILES) -> None:
    """Replace the record durably. Raises StorageError."""
    path = directory / TOKEN_FILE
    with DiskStep("write", path):
        replace_file(files, path, msgspec.json.encode(record) + b"\n")
