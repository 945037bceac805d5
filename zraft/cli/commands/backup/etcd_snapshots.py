"""What the backup commands say about a snapshot of etcd: what is restored, and what is not."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from zraft.cli.commands.backup.contents import shown_path
from zraft.cli.output import plural

if TYPE_CHECKING:
    from zraft.cluster.backup.etcd_backups import EtcdBackup

NAMED = 5  # users or roles


def etcd_document(backup: EtcdBackup | None) -> dict[str, Any] | None:
    """Return the facts about a snapshot of etcd, for programs."""
    if backup is None:
        return None
    snapshot = backup.snapshot
    return {
        "version": snapshot.version or None,
        "revision": snapshot.revision,
        "keys": len(snapshot),
        "leases": len(snapshot.leases),
        "store_bytes": backup.store_bytes,
        "sha256": snapshot.sha256,
        "users": snapshot.users if backup.has_users else [],
        "roles": snapshot.roles if backup.has_users else [],
        "left_out": {
            "history": snapshot.old_changes,
            "users": [] if backup.has_users else snapshot.users,
            "roles": [] if backup.has_users else snapshot.roles,
        },
    }


def etcd_rows(backup: EtcdBackup) -> list[tuple[str, str]]:
    """Return the rows of `backup verify`."""
    snapshot = backup.snapshot
    checked = f"SHA-256 {snapshot.sha256}: every byte was checked"
    return [
        ("snapshot", shown_path(snapshot.path)),
        ("of", f"etcd {snapshot.version}".strip()),
        ("state", contents(backup)),
        ("store", f"{backup.store_bytes} bytes of store.max_bytes"),
        ("left out", left_out(backup)),
        ("size", f"{snapshot.size_bytes} bytes, {checked if snapshot.sha256 else 'no hash'}"),
    ]


def contents(backup: EtcdBackup) -> str:
    """Return what a restore takes."""
    snapshot = backup.snapshot
    keys, leases = plural(len(snapshot), "key"), plural(len(snapshot.leases), "lease")
    if backup.has_users:
        users, roles = plural(len(snapshot.users), "user"), plural(len(snapshot.roles), "role")
        keys = f"{users}, {roles}, {keys}"
    return f"{keys} and {leases} at revision {snapshot.revision}"


def left_out(backup: EtcdBackup) -> str:
    """Return what a restore does not take."""
    snapshot = backup.snapshot
    history = f"the history ({plural(snapshot.old_changes, 'change')})"
    if backup.has_users:
        return f"{history}, members and alarms"
    users, roles = _some(snapshot.users), _some(snapshot.roles)
    return f"{history}, users ({users}), roles ({roles}), members and alarms"


def etcd_warnings(backup: EtcdBackup) -> list[str]:
    """Return what an operator should know before clients use the restored keys."""
    snapshot = backup.snapshot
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
        "a permission that begins at the empty key permits nothing in etcd, so it is left out of"
        f" these roles: {_some(backup.roles_with_void_rights)}": bool(
            backup.roles_with_void_rights
        ),
    }
    return [text for text, applies in warnings.items() if applies]


def _some(names: Sequence[str]) -> str:
    more = f" and {len(names) - NAMED} more" if len(names) > NAMED else ""
    return ", ".join(names[:NAMED]) or "none" + more
