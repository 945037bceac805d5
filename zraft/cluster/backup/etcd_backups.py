"""A snapshot of etcd as a backup: the state of a new cluster, made from the file as it is read.

The state has etcd's current keys and its leases, at etcd's revision. It stands after one entry,
which sets the level, at log time 0. From there a restore continues as for any backup. The values
are never all in memory.

The command has to read the file to check it. It then passes the state to the supervisor as a
temporary backup. That only saves time: without it, the supervisor converts the file for each node.
"""

import secrets
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any

from zraft.advice import suggest
from zraft.cluster.backup.revisions import SavedStore
from zraft.cluster.backup.scratch import ANY_MEMBERS, scratch_directory
from zraft.config import BUILT_IN_MACHINE
from zraft.core.model import Command, Configuration, EntryType, SnapshotMeta
from zraft.errors import ConfigError, ForeignDataError, StorageError
from zraft.inputs.files import shown_path, typed_path
from zraft.inputs.units import format_size
from zraft.machine.base import CommandError
from zraft.machine.kv.commands import MAX_KEY_BYTES, MAX_REVISION, MAX_TTL_MS
from zraft.machine.kv.streamed import StreamedStore
from zraft.machine.levels import LEAP, NEWEST, encode_level
from zraft.machine.replica import Replica
from zraft.machine.rights import messages
from zraft.machine.rights.messages import ROOT, decode_change
from zraft.machine.rights.ranges import Mode, Right, interval
from zraft.machine.sections import MACHINE, Section
from zraft.protocol.entries import EntryCodec, pack
from zraft.protocol.wire import MAX_LARGE_REQUEST_BYTES
from zraft.storage.backups import Backup, BackupOrigin, write_backup
from zraft.storage.etcd_snapshots.accounts import EtcdRole
from zraft.storage.etcd_snapshots.reader import EtcdSnapshot, Item
from zraft.system.disk_space import spare_bytes
from zraft.text import plural, printable

NAMED_USERS = 5  # or roles
NAMED_KEYS = 3  # of those that are too large
SHOWN_BYTES = 60  # of such a key


class EtcdBackup:
    """A snapshot of etcd that has been checked, and that fits into the store."""

    def __init__(
        self,
        path: Path,
        progress: Callable[[str], None] = lambda _text: None,
        *,
        secret: bytes = b"",
        only_with_auth: bool = False,
    ) -> None:
        """Read a whole file. With a `secret` for their tokens, the state has etcd's users too.

        With `only_with_auth`, it has them only if etcd's authentication was enabled.

        Raises:
            CorruptLogError: it is damaged (exit 65).
            ForeignDataError: it is not etcd's, or exceeds a limit of the store (exit 65).
            StorageError: it cannot be read.
        """
        self._store = store = StreamedStore()
        self._too_large: list[str] = []
        self.snapshot = snapshot = EtcdSnapshot(path, self._count, progress)
        self._check_limits()
        for lease, times_s in snapshot.leases.items():
            store.add_lease(lease, *(min(seconds * 1000, MAX_TTL_MS) for seconds in times_s))
        store.begin_at(snapshot.revision, NEWEST.number)
        self._replica = replica = Replica(store)
        self.secret = b"" if only_with_auth and not snapshot.has_auth else secret
        self.has_users = bool(self.secret)
        self.roles_with_void_rights: list[str] = []
        """The roles that have lost a permission which permits nothing in etcd."""
        if self.has_users:
            self._add_users(self.secret)
        level = Command(encode_level(NEWEST.number), EntryType.LEVEL)
        index = min(snapshot.restores, snapshot.revision // LEAP) * LEAP + 1  # see `revisions`
        replica.apply(index, EntryCodec().encode(level, term=1, log_time_ms=0))
        meta = SnapshotMeta(index, 1, Configuration(()), 0, replica.digest(), snapshot.size_bytes)
        self.backup = Backup(path, 0, meta, BackupOrigin("etcd", BUILT_IN_MACHINE, ""))
        """Its description; read its state with `sections`."""
        self.saved = SavedStore(index, snapshot.revision, NEWEST.number)

    @property
    def store_bytes(self) -> int:
        """What its keys and leases count against `store.max_bytes`."""
        return self._store.size_bytes

    def summary(self) -> dict[str, Any]:
        """Return what a restore takes and leaves out, for a result."""
        snapshot = self.snapshot
        return {
            "version": snapshot.version or None,
            "revision": snapshot.revision,
            "keys": len(snapshot),
            "leases": len(snapshot.leases),
            "store_bytes": self.store_bytes,
            "sha256": snapshot.sha256,
            "users": snapshot.users if self.has_users else [],
            "roles": snapshot.roles if self.has_users else [],
            "left_out": {
                "history": snapshot.old_changes,
                "users": [] if self.has_users else snapshot.users,
                "roles": [] if self.has_users else snapshot.roles,
            },
        }

    def warnings(self) -> list[str]:
        """Return what an operator should know before clients use the restored keys."""
        snapshot, void = self.snapshot, self.roles_with_void_rights
        warnings = {
            "the file has no hash, so only its structure was checked": snapshot.sha256 is None,
            "one of the two meta pages is damaged, so etcd's last transaction may be missing": (
                not snapshot.has_both_metas
            ),
            "etcd had raised the alarm CORRUPT: its members held different keys": (
                snapshot.has_corrupt_alarm
            ),
            f"the file lacks the lease of {plural(snapshot.orphans, 'key')}; as in etcd, such a key"
            " never expires": snapshot.orphans > 0,
            "a permission that begins at the empty key permits nothing in etcd, so it is left out"
            f" of these roles: {first_names(void)}": bool(void),
        }
        return [text for text, applies in warnings.items() if applies]

    def sections(self) -> Iterator[Section]:
        """Yield the state. StorageError, possibly only at the end, if the file has changed."""
        yield from (section for section in self._replica.snapshot() if section[0] != MACHINE)
        for chunk in self._store.chunks(self.snapshot.items()):
            yield MACHINE, chunk

    @contextmanager
    def converted(self, scratch: Path, nodes: int) -> Iterator[Path | None]:
        """Yield the state as a temporary backup; None if that fails or takes the nodes' room."""
        scratch = scratch.with_name(f"{scratch.name}-{secrets.token_hex(8)}")  # others may restore
        with ExitStack() as stack:
            path = None
            with suppress(StorageError):  # the supervisor reports it, if it meets it too
                stack.enter_context(scratch_directory(scratch))
                if spare_bytes(scratch) > (nodes + 1) * self.store_bytes:
                    meta = self.backup.meta._replace(configuration=ANY_MEMBERS)
                    file = scratch / "etcd.zbak"
                    path = write_backup(file, 0, meta, self.backup.origin, self.sections()).path
            yield path

    def require_hash(self) -> None:
        """Refuse a file without a hash: ForeignDataError (exit 65)."""
        if self.snapshot.sha256 is None:
            raise ForeignDataError(
                f"{shown_path(self.snapshot.path)} is a database of etcd without a hash",
                why="it is a copy of member/snap/db, or a snapshot that has lost its end. Damage to"
                " a value would go unnoticed, and a copy may lack the last writes",
                try_=(
                    "etcdctl snapshot save snapshot.db    makes a file with a hash",
                    "--skip-hash-check    accepts this one",
                ),
            )

    def check_quota(self, max_bytes: int) -> None:
        """Refuse a store that would take no writes: ConfigError (exit 78)."""
        if self.store_bytes >= max_bytes:
            enough_mib = 2 * self.store_bytes >> 20
            raise ConfigError(
                f"the keys of {shown_path(self.snapshot.path)} do not fit into the store;"
                " nothing was restored",
                why=f"they take {self.store_bytes:,} bytes, and store.max_bytes is {max_bytes:,}",
                try_=f"ZRAFT_STORE_MAX_BYTES={enough_mib}MiB "
                + suggest("backup restore", typed_path(self.snapshot.path)),
            )

    def _add_users(self, secret: bytes) -> None:
        self.roles_with_void_rights = [
            role.name
            for role in self.snapshot.accounts()[1]
            if any(not permission.start for permission in role.permissions)
        ]
        for name, change in _user_changes(self.snapshot, secret):
            try:
                self._replica.users.change(decode_change(pack(change)))  # which checks the sizes
            except CommandError as error:
                raise ForeignDataError(
                    f"the users of {shown_path(self.snapshot.path)} cannot be restored",
                    why=f'at "{printable(name[:SHOWN_BYTES])}": {error}',
                    try_=(
                        "change that in etcd, and save another snapshot",
                        "or leave out --with-users, for a snapshot from after etcdctl auth disable",
                    ),
                ) from None

    def _count(self, item: Item) -> None:
        self._store.count(item)
        key_bytes, value_bytes = len(item.key), len(item.value)
        if key_bytes > MAX_KEY_BYTES or key_bytes + value_bytes > MAX_LARGE_REQUEST_BYTES:
            name = printable(item.key[:SHOWN_BYTES].decode(errors="replace"))
            self._too_large.append(f'"{name}" ({key_bytes:,} + {value_bytes:,} bytes)')

    def _check_limits(self) -> None:
        path, revision = shown_path(self.snapshot.path), self.snapshot.revision
        if names := sorted(self._too_large):
            more = f" and {len(names) - NAMED_KEYS:,} more" if len(names) > NAMED_KEYS else ""
            raise ForeignDataError(
                f"{path} has keys that are too large: {', '.join(names[:NAMED_KEYS])}{more}",
                why=f"a key has at most {format_size(MAX_KEY_BYTES)}, and with its value at most"
                f" {format_size(MAX_LARGE_REQUEST_BYTES)}",
                try_="delete or split them in etcd, and save another snapshot",
            )
        if revision > MAX_REVISION:
            raise ForeignDataError(
                f"{path} is at revision {revision}, which leaves no room for later ones",
                why=f"a store can begin at {MAX_REVISION} at most",
            )


def _user_changes(snapshot: EtcdSnapshot, secret: bytes) -> Iterator[tuple[str, messages.Change]]:
    """Yield the changes that make etcd's users, each with the name that it concerns."""
    users, roles = snapshot.accounts()
    for role in roles:
        yield role.name, messages.AddRole(role.name)
        yield role.name, messages.GrantRights(role.name, _rights(role))
    existing = {ROOT, *(role.name for role in roles)}
    for user in users:
        yield user.name, messages.AddUser(user.name, user.password_hash)
        for name in sorted(existing.intersection(user.roles)):
            yield user.name, messages.GrantRole(user.name, name)
    if snapshot.has_auth:
        yield ROOT, messages.EnableAuth(secret)


def _rights(role: EtcdRole) -> tuple[Right, ...]:
    """Add up the modes of a range that etcd has twice, and drop ranges that hold no key."""
    rights: dict[tuple[bytes, bytes], Right] = {}
    for start, end, mode in role.permissions:
        low, high = interval(start, end)
        # etcd sorts an empty key after all others, while here it stands before them.
        if start and low < high:
            earlier = rights[low, high].mode if (low, high) in rights else 0
            rights[low, high] = Right(start, end, Mode(earlier | Mode[mode]))
    return tuple(rights.values())


def first_names(names: Sequence[str]) -> str:
    """Return the first few users or roles, for a sentence."""
    more = f" and {len(names) - NAMED_USERS} more" if len(names) > NAMED_USERS else ""
    return (", ".join(names[:NAMED_USERS]) or "none") + more
