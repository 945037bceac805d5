"""The zraft equivalents of etcdctl's commands, for suggestions in error messages."""

from __future__ import annotations

from collections.abc import Sequence

_EQUIVALENTS = {
    "alarm": "cluster status",
    "auth disable": "user disable-auth",
    "auth enable": "user enable-auth",
    "auth": "user list",
    "check perf": "bench run",
    "compaction": "kv compact",
    "defrag": "snapshot take all",
    "del": "kv delete",
    "endpoint": "cluster status",
    "member add": "node add",
    "member list": "node list",
    "member promote": "node promote",
    "member remove": "node remove",
    "member": "node",
    "move-leader": "node transfer-leadership",
    "role get": "role show",
    "role grant-permission": "role grant",
    "role revoke-permission": "role revoke",
    "snapshot restore": "backup restore",
    "snapshot save": "backup save",
    "snapshot status": "backup verify",
    "user get": "user show",
    "user grant-role": "user grant",
    "user revoke-role": "user revoke",
}


def equivalent(words: Sequence[str]) -> str | None:
    """Return zraft's command for the etcdctl command that `words` begin with."""
    return _EQUIVALENTS.get(" ".join(words[:2])) or _EQUIVALENTS.get(words[0])
