"""The level, the access keys and the users in a backup: what they are, and how to replace them."""

from collections.abc import Iterator
from itertools import chain, repeat

from zraft.cluster.backup.continuous.records import Rights
from zraft.core.model import SnapshotMeta
from zraft.machine.authorized_keys import KeyTable
from zraft.machine.hashing import MASK, MULTIPLIER
from zraft.machine.levels import Level
from zraft.machine.rights.table import UserTable
from zraft.machine.sections import (
    ACCESS,
    SESSIONS,
    USERS,
    Section,
    SectionReader,
    decode_head,
    encode_head,
    level_in,
)
from zraft.storage.backups import Backup, read_sections


def rights_in(backup: Backup) -> Rights:
    """Read the beginning of a backup. Raises DecodeError."""
    sections = SectionReader(read_sections(backup))
    head, *_ = sections.of(SESSIONS)
    access = b"".join(sections.of(ACCESS)) or KeyTable().freeze()  # below level 3, there is none
    return Rights(level_in(head), backup.meta.log_time_ms, access, [*sections.of(USERS)])


def rights_digest(rights: Rights) -> int:
    """Return the digest that a node with these rights has in its status. Raises DecodeError."""
    return (KeyTable.thaw([rights.access]).digest + UserTable.thaw(rights.users).digest) & MASK


def with_rights(backup: Backup, rights: Rights) -> tuple[SnapshotMeta, Iterator[Section]]:
    """Return a backup's snapshot with later rights. Raises DecodeError."""
    change = rights_digest(rights) - rights_digest(rights_in(backup))
    digest = backup.meta.digest + change * MULTIPLIER  # their weight in `Replica.digest`
    meta = backup.meta._replace(digest=digest & MASK, log_time_ms=rights.log_time_ms)
    rest = read_sections(backup)
    running, _ = decode_head(next(rest)[1])
    head = SESSIONS, encode_head(running, Level(*rights.level))

    def replaced() -> Iterator[Section]:
        for name, chunk in rest:
            if name == ACCESS:
                yield from chain([(ACCESS, rights.access)], zip(repeat(USERS), rights.users))
            elif name != USERS:
                yield name, chunk

    return meta, chain([head], replaced())
