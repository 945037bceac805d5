"""What the backup commands say: a backup's contents, and what a restore has changed."""

from collections.abc import Mapping, Sequence

from zraft.advice import Text, suggest
from zraft.cli.options import CommandContext
from zraft.cli.output import Output, plural
from zraft.cluster.backup.results import VerifyResult
from zraft.inputs.files import typed_path
lazy from zraft.cluster.backup.etcd_backups import EtcdBackup, first_names
lazy from zraft.cluster.backup.sqlite.importing import Imported
lazy from zraft.cluster.checks.settings import Difference, Sections, differences, value_text
lazy from zraft.cluster.provision.hosts_file import HostsFile
lazy from zraft.cluster.provision.keyring import has_key_table
lazy from zraft.topology.addresses import KnownKey
lazy from zraft.topology.paths import ClusterFile

COMPARED = {
    "state": "matches the loaded state",
    "results": "matches the sessions; state not compared: the state machine has no digest",
}


def print_verified(found: VerifyResult, etcd: EtcdBackup | None, out: Output) -> None:
    """Print the result of `backup verify` in two columns."""
    rows = _backup_rows(found) if etcd is None else _etcd_rows(etcd)
    width = max(len(label) for label, _ in rows)
    out.lines(f"{label.ljust(width)}  {text}" for label, text in rows)


def _backup_rows(found: VerifyResult) -> list[tuple[str, str]]:
    keys = [f"{key.label} ({key.role})" for key in found.keys]
    return [
        ("backup", found.path),
        ("of", f"cluster {found.cluster} ({found.cluster_id})"),
        ("state", f"after index {found.index} (term {found.term})"),
        ("machine", ", ".join([found.state_machine, *found.objects])),
        ("settings", _settings_text(found.settings)),
        ("keys", ", ".join(keys) or "no access keys"),
        ("digest", f"{found.digest}: {COMPARED[found.compared]}"),
        ("size", f"{found.size_bytes} bytes, checksum {found.crc}: every byte was checked"),
        *(("extracted", file) for file in found.extracted or ()),
    ]


def _settings_text(settings: Sections | None) -> str:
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


def _etcd_rows(backup: EtcdBackup) -> list[tuple[str, str]]:
    """Return the rows of `backup verify` for a snapshot of etcd."""
    snapshot = backup.snapshot
    checked = f"SHA-256 {snapshot.sha256}: every byte was checked"
    return [
        ("snapshot", typed_path(snapshot.path)),
        ("of", f"etcd {snapshot.version}".strip()),
        ("state", etcd_contents(backup)),
        ("store", f"{backup.store_bytes} bytes of store.max_bytes"),
        ("left out", etcd_left_out(backup)),
        ("size", f"{snapshot.size_bytes} bytes, {checked if snapshot.sha256 else 'no hash'}"),
    ]


def etcd_contents(backup: EtcdBackup) -> str:
    """Return what a restore takes from a snapshot of etcd."""
    snapshot = backup.snapshot
    keys, leases = plural(len(snapshot), "key"), plural(len(snapshot.leases), "lease")
    if backup.has_users:
        users, roles = plural(len(snapshot.users), "user"), plural(len(snapshot.roles), "role")
        keys = f"{users}, {roles}, {keys}"
    return f"{keys} and {leases} at revision {snapshot.revision}"


def etcd_left_out(backup: EtcdBackup) -> str:
    """Return what a restore does not take."""
    snapshot = backup.snapshot
    history = f"the history ({plural(snapshot.old_changes, 'change')})"
    if backup.has_users:
        return f"{history}, members and alarms"
    users, roles = first_names(snapshot.users), first_names(snapshot.roles)
    return f"{history}, users ({users}), roles ({roles}), members and alarms"


def imported_rows(imported: Imported) -> str:
    """Return what was imported, as the object of a sentence."""
    indexes = imported.full_text_indexes
    # An index's documents are usually the rows of a table, which must not count twice.
    counts = [count for name, count in imported.rows.items() if name not in indexes]
    parts = []
    if indexes:
        parts.append(f"{len(indexes)} full-text {'index' if len(indexes) == 1 else 'indexes'}")
    if counts or not indexes:
        parts.append(f"{plural(sum(counts), 'row')} in {plural(len(counts), 'table')}")
    return f"{' and '.join(parts)} of {imported.source.name}"
