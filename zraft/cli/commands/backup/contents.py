"""What the backup commands say: a backup's contents, and what a restore has changed."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

from zraft.advice import Text, suggest
from zraft.cli.options import CommandContext
from zraft.cli.output import Output, plural

if TYPE_CHECKING:
    from zraft.cluster.checks.settings import Difference, Sections
    from zraft.cluster.provision.hosts_file import HostsFile
    from zraft.storage.backups import Backup
    from zraft.topology.addresses import KnownKey
    from zraft.topology.paths import ClusterFile

COMPARED = {
    "state": "matches the loaded state",
    "results": "matches the sessions; state not compared: the state machine has no digest",
}

INPUT_COPY = "zraft-standard-input"


def shown_path(path: Path) -> str:
    """Return a backup's path; "-" for the temporary copy of standard input."""
    return "-" if path.name == INPUT_COPY else str(path)


def backup_document(backup: Backup) -> dict[str, Any]:
    """Return the facts about a backup, for programs."""
    meta, origin = backup.meta, backup.origin
    return {
        "path": shown_path(backup.path),
        "cluster": origin.cluster,
        "cluster_id": f"{backup.cluster_id:016x}",
        "state_machine": origin.machine,
        "objects": str((origin.settings or {}).get("machine", {}).get("objects", "")).split(),
        "index": meta.index,
        "term": meta.term,
        "log_time_ms": meta.log_time_ms,
        "digest": f"{meta.digest:016x}",
        "size_bytes": meta.size_bytes,
        "crc": f"{meta.crc:08x}",
        "voters": len(meta.configuration.voters),
        "settings": origin.settings,
    }


def key_documents(keys: Sequence[KnownKey]) -> list[dict[str, str]]:
    """Return access keys with the fields of `key list`."""
    return [{"label": key.label, "role": key.role, "key": key.key} for key in keys]


def print_backup(document: Mapping[str, Any], out: Output) -> None:
    """Print the document of `backup verify`."""
    size = f"{document['size_bytes']} bytes, checksum {document['crc']}: every byte was checked"
    keys = [f"{key['label']} ({key['role']})" for key in document["keys"]]
    rows = [
        ("backup", document["path"]),
        ("of", f"cluster {document['cluster']} ({document['cluster_id']})"),
        ("state", f"after index {document['index']} (term {document['term']})"),
        ("machine", ", ".join([document["state_machine"], *document["objects"]])),
        ("settings", _settings_text(document["settings"])),
        ("keys", ", ".join(keys) or "no access keys"),
        ("digest", f"{document['digest']}: {COMPARED[document['compared']]}"),
        ("size", size),
        *(("extracted", file) for file in document.get("extracted", ())),
    ]
    print_rows(rows, out)


def print_rows(rows: Sequence[tuple[str, str]], out: Output) -> None:
    """Print labels and texts in two columns."""
    width = max(len(label) for label, _ in rows)
    for label, text in rows:
        out.line(f"{label.ljust(width)}  {text}")


def _settings_text(settings: Sections | None) -> str:
    from zraft.cluster.checks.settings import differences, value_text

    if settings is None:
        return "not recorded"
    others = {section: values for section, values in settings.items() if section != "machine"}
    changed = [f"{one.key} = {value_text(one.new)}" for one in differences({}, others)]
    return f"the defaults, except {', '.join(changed)}" if changed else "the defaults"


def settings_lines(changes: Sequence[Difference] | None) -> list[Text]:
    """Return how a restored cluster's settings differ from the backup's; None: it has none."""
    if changes is None:
        return ["The backup has no settings to compare. Check yours: " + suggest("config show")]
    if not changes:
        return ["The settings are those of the backup."]
    lines = [f"  {change}" for change in changes]
    return ["Settings that differ (backup → new cluster):", *lines]


def print_revived_keys(
    run: CommandContext,
    keys: Sequence[KnownKey],
    roles: Mapping[str, str],
    cluster: ClusterFile,
    hosts: HostsFile | None = None,
) -> None:
    """Print the access keys of a restored cluster, and how their holders get back in.

    Credentials of the etcd API are among them: their rows look like those of access files.
    `roles` says how to show each role.
    """
    from zraft.cluster.provision.keyring import has_key_table

    out = run.out
    if not keys:
        return
    out.line(f"{plural(len(keys), 'access key')} valid again, even if revoked after the backup:")
    width = max(len(key.label) for key in keys)
    role_width = max(len("client"), *map(len, roles.values()))
    for key in keys:
        label = key.label.ljust(width)
        out.line(f"  {label}  {roles[key.role].ljust(role_width)}  {key.key[:16]}…")
    if not has_key_table(cluster):
        out.line("Nothing checks them until the cluster has --host, or an etcd API with --etcd-ca.")
        return
    out.line("To revoke one, by its label or digits: " + suggest("key revoke LABEL"))
    if cluster.transport == "ipc" or all(key.role == "join" for key in keys):
        return
    clients = "If clients have access files"
    made_with_hosts = {key for _, _, key in hosts.access_keys} if hosts else set()
    if any(key.key in made_with_hosts for key in keys):  # so the hosts have their old keys too
        out.line("Clients with ZRAFT_ACCESS_FILE connect with the file that they have.")
        clients = "Only if others have run zraft cluster use"
    out.line(f"{clients}, get a code here: " + suggest("host code"))
    out.line("  and renew each file: " + suggest("cluster renew CODE --restored", cluster="NAME"))
