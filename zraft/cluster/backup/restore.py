"""Creating a new cluster from a backup: `plan_restore`, then `restore`.

The plan checks everything that it can and creates nothing, so a refusal leaves nothing. The caller
can show it and ask for confirmation.
"""

import os
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

import msgspec
from msgspec.structs import asdict, replace

from zraft import clock
from zraft.advice import Advisor, suggest
from zraft.cluster.backup.backups import key_table_of, machine_of
from zraft.cluster.backup.reporter import Reporter
from zraft.cluster.backup.results import RestoreResult, backup_fields
from zraft.cluster.backup.revisions import (
    FirstRevision,
    choose_first_revision,
    revision_note,
    revision_warnings,
    saved_store,
)
from zraft.cluster.backup.scratch import scratch_directory, scratch_path
from zraft.cluster.backup.sources import Source
from zraft.cluster.checks.gateways import (
    PLAIN_PASSWORDS,
    insecure_warnings,
    listen_for_host,
    needs_credentials,
)
from zraft.cluster.checks.refusals import DEFAULT_NODES, check_nodes, check_same
from zraft.cluster.checks.settings import Difference, Sections, by_key, differences
from zraft.cluster.code.checks import probe_import, refuse_import_faults
from zraft.cluster.connect.supervisors.record import recorded_config
from zraft.cluster.lifecycle.up import UpEvent, UpResult, UpSpec
from zraft.cluster.provision.hosts_file import HostsFile
from zraft.config import KEYS, Config, Machine, to_jsonable
from zraft.errors import ConfigError, Conflict, ControlError, NotRunning
from zraft.inputs.files import shown_path
from zraft.machine.object_settings import found_here, with_objects
from zraft.protocol.supervisor import Up
from zraft.storage.backups import Backup, Settings
from zraft.storage.scratch import remove_abandoned_near
from zraft.system.interrupts import exit_on_signals
from zraft.text import printable
from zraft.topology.paths import ClusterFile, advisor_for, cluster_dir, read_cluster
lazy from zraft.cluster.backup.etcd_backups import EtcdBackup
lazy from zraft.cluster.backup.sqlite.importing import BACKUP_NAME, database_class, import_sqlite
lazy from zraft.cluster.control import Cluster
lazy from zraft.cluster.provision.bootstrap import claim_address, purge_advice

WITHOUT_FLAG = "repeat the command without --with-settings"


@dataclass(frozen=True, kw_only=True)
class RestoreSpec:
    """What to restore, and into which cluster."""

    source: Source
    cluster: UpSpec  # as for an empty one; the state machine and the classes are the backup's
    hosts: HostsFile | None = None  # this host takes its key and port from it
    absent: Sequence[str] = ()  # hosts of that file that need not answer
    revision_above: int = 0
    small_leap: bool = False
    is_recovery: bool = False  # which lacks the flags that the notes on revisions advise


@dataclass(frozen=True, kw_only=True)
class RestorePlan:
    """A restore that has passed its checks, and what it would change."""

    spec: RestoreSpec
    environ: Mapping[str, str]
    link: Path  # the new cluster's entry in STATE
    settings: Settings
    changed_settings: list[Difference] | None  # None: the backup has none to compare
    first_revision: FirstRevision | None  # if it began now; None: not the built-in store


@contextmanager
def imported_source(
    path: Path,
    class_name: str,
    link: Path,
    report: Reporter,
    *,
    directory: str | None,
    nodes: int | None,
    confirm: Callable[[], None],
) -> Iterator[Source]:
    """Convert an SQLite file to a backup that lasts as long as the block.

    `confirm` is called after the class and the cluster's place are checked, and before any write.
    """
    machine = with_objects(Machine(), [class_name])
    database_class(machine)
    refuse_import_faults(probe_import(machine, os.environ).faults)
    scratch = scratch_path(link, directory)
    _check_restorable(link, path, nodes, converted=scratch / BACKUP_NAME)
    confirm()
    with scratch_directory(scratch, report):
        with report.working("importing"):
            imported = import_sqlite(path, machine, scratch, report.progress)
        yield Source(imported.backup, imported=imported)


def plan_restore(spec: RestoreSpec, environ: Mapping[str, str]) -> RestorePlan:
    """Check a restore, and create nothing.

    Raises:
        ControlError: the cluster exists, or the spec does not fit the backup.
        Conflict: the backup has revoked a host's key, or an interrupted restore had another spec.
        ConfigError: a snapshot of etcd exceeds the store's quota.
    """
    backup, etcd = spec.source.backup, spec.source.etcd
    link = cluster_dir(spec.cluster.name, environ)
    settings = spec.cluster.settings or to_jsonable(Config())
    _check_restorable(link, backup.path, spec.cluster.nodes)
    if etcd is not None:
        etcd.check_quota(int(settings["store"]["max_bytes"]))
    elif spec.hosts is not None:
        _check_hosts(backup, spec.hosts)
    effective = {**settings, "etcd": {**settings["etcd"], **spec.cluster.etcd}}
    return RestorePlan(
        spec=spec,
        environ=environ,
        link=link,
        settings=settings,
        changed_settings=changed_settings(backup, effective),
        first_revision=_first_revision(spec, link),
    )


def restore(
    plan: RestorePlan, report: Reporter, on_event: Callable[[UpEvent], None] | None = None
) -> RestoreResult:
    """Create the cluster on this host, and wait for its leader. Raises as `Cluster.up`."""
    source, up = plan.spec.source, plan.spec.cluster
    remove_abandoned_near(plan.link, Path(up.directory or plan.link))
    # Anew: revisions follow the clock, and the plan may have waited long for its confirmation.
    first = _first_revision(plan.spec, plan.link)
    if plan.spec.hosts is not None:
        address, port = _claim_first_host(plan, plan.spec.hosts, report)
        up = replace(up, host=address, port=port)
    up = replace(
        up,
        settings={**plan.settings, "machine": asdict(found_here(machine_of(source.backup.origin)))},
        restore=os.fspath(source.backup.path),
        restore_revision=first.revision if first else 0,
        restore_users=source.has_etcd_users,
    )
    with ExitStack() as stack:
        if source.etcd is not None:
            with report.working("converting"):
                up = _with_converted(up, source.etcd, plan.link, stack)
        with report.working("starting"):
            started = Cluster.up(up, plan.environ, on_event)
    return _result(plan, started, None if plan.spec.is_recovery else first)


def _result(plan: RestorePlan, up: UpResult, first: FirstRevision | None) -> RestoreResult:
    source, cluster = plan.spec.source, read_cluster(plan.link)
    backup, etcd, imported = source
    differences = imported.differences if imported else ()
    return RestoreResult(
        backup=backup_fields(backup),
        cluster=up.name,
        cluster_id=cluster.cluster_id,
        dir=up.directory,
        nodes=up.nodes,
        leader=up.leader,
        term=up.term,
        revision=(first.revision or None) if first else None,
        revision_note=revision_note(first) if first and not imported else None,
        elapsed_ms=up.elapsed_ms,
        changed_settings=None if imported else changed_settings(backup, cluster.settings),
        keys=source.keys,
        warnings=[
            *up.warnings,
            *(etcd.warnings() if etcd else ()),
            *revision_warnings(first),
            *(f"{text}; the cluster follows the class" for text in differences),
            *_security_warnings(source, cluster, advisor_for(plan.link, plan.environ)),
        ],
        etcd=etcd.summary() if etcd else None,
        etcd_urls=cluster.etcd_urls,
        sqlite=imported.summary() if imported else None,
    )


def _first_revision(spec: RestoreSpec, link: Path) -> FirstRevision | None:
    """Return where the store begins; None if the backup has another state machine."""
    backup, etcd = spec.source.backup, spec.source.etcd
    above, small_leap = spec.revision_above, spec.small_leap
    saved = saved_store(backup) if etcd is None else etcd.saved
    if saved is None:
        if above or small_leap:
            raise ControlError(
                "--revision-above and --small-leap are for the built-in store",
                why=f"the state machine of {shown_path(backup.path)} is {backup.origin.machine}",
                try_="the same command without them",
            )
        return None
    chosen = choose_first_revision(saved, clock.wall_time_ns(), above=above, small_leap=small_leap)
    resumed = resumed_revision(link, above, with_users=spec.source.has_etcd_users)
    return chosen if resumed is None else chosen._replace(revision=resumed)


def _claim_first_host(plan: RestorePlan, hosts: HostsFile, report: Reporter) -> tuple[str, int]:
    """Take this host's key, address and port from the file, if no other host has a cluster."""
    address, absent = plan.spec.cluster.host, plan.spec.absent
    advisor = advisor_for(plan.link, plan.environ)
    place = claim_address(plan.link, hosts, address, absent, advisor, report.warning)
    if place is None:
        beside = suggest(
            "host keys NAME:PORT...", note="makes a file for another cluster beside it"
        )
        raise Conflict(
            "a host of the file has a cluster already; nothing was restored",
            why="a backup becomes a new cluster, and each host's key belongs to one cluster",
            try_=(*purge_advice(hosts, hosts.find(address), absent), beside),
        )
    return place


def _with_converted(up: UpSpec, etcd: EtcdBackup, link: Path, stack: ExitStack) -> UpSpec:
    """Convert a snapshot of etcd once for all nodes, to a file that lasts as long as `stack`."""
    directory = up.directory and os.path.realpath(Path(up.directory).expanduser())
    scratch = scratch_path(link, directory)
    if directory and os.path.ismount(directory):
        return up  # the keys must not touch another disk, which may be unencrypted
    stack.enter_context(exit_on_signals())
    path = stack.enter_context(etcd.converted(scratch, up.nodes or DEFAULT_NODES))
    return replace(up, restore_converted=str(path or ""), restore_secret=etcd.secret.hex())


def _check_restorable(
    link: Path, backup: Path, nodes: int | None, *, converted: Path | None = None
) -> None:
    """Refuse a restore over a cluster, unless it resumes its own: ControlError (exit 2).

    `converted` is the file that the supervisor gets in the place of `backup`, if there is one.
    """
    if nodes is not None:
        check_nodes(nodes)
    with suppress(NotRunning):
        cluster = read_cluster(link)
        if converted is None or cluster.restored_from != os.fspath(converted):
            check_same(Up(name=link.name, restore=os.fspath(backup)), cluster)


def resumed_revision(link: Path, above: int, *, with_users: bool) -> int | None:
    """Return the revision that an interrupted restore has chosen, if there is one.

    Raises:
        Conflict: that restore does not do what is asked now (exit 5).
    """
    try:
        cluster = read_cluster(link)
    except NotRunning:
        return None
    if with_users != bool(cluster.restored_secret) or above >= max(1, cluster.restored_revision):
        raise Conflict(
            f'the interrupted restore of "{cluster.name}" had other flags',
            why="some of its members may have their state already",
            try_=suggest("cluster down --purge", cluster=cluster.name, note="then restore again"),
        )
    return cluster.restored_revision


def _check_hosts(backup: Backup, hosts: HostsFile) -> None:
    """Refuse hosts whose keys the restored cluster would refuse: Conflict (exit 5)."""
    table = key_table_of(backup)
    if revoked := [host.name for host in hosts.hosts if table.is_revoked(host.key_pair.public)]:
        raise Conflict(
            f"the backup has revoked the key that the hosts file has for {', '.join(revoked)}",
            why="host rekey or key revoke did that, and it cannot be undone",
            try_=suggest("host keys NAME NAME NAME")
            + " > hosts.toml    makes a new file for all hosts",
        )


def settings_of(backup: Backup, host: str, listen: str) -> Settings:
    """Return a backup's settings for a host, whose etcd gateways listen on its own address.

    Raises:
        ConfigError: the backup has none, or some that this version cannot use (exit 78).
    """
    recorded = backup.origin.settings
    if recorded is None:
        raise ConfigError(
            f"{shown_path(backup.path)} has no settings",
            why="they are recorded once all nodes, and the program that saves, are 0.6.0 or newer;"
            " a snapshot of etcd never has any",
            try_=WITHOUT_FLAG,
        )
    unusable = f"the settings in {shown_path(backup.path)} cannot be used"
    try_ = ("restore it with the version of zraft that wrote it", WITHOUT_FLAG)
    if unknown := [key for key in by_key(recorded) if key not in KEYS]:
        why = f"this version does not know {printable(', '.join(unknown))}"
        raise ConfigError(unusable, why=why, try_=try_)
    try:
        settings = to_jsonable(msgspec.convert(recorded, Config))
    except msgspec.ValidationError as error:
        raise ConfigError(unusable, why=str(error), try_=try_) from error
    if host and settings["etcd"]["listen"]:
        settings["etcd"]["listen"] = listen_for_host(str(settings["etcd"]["listen"]), host, listen)
    return settings


def _security_warnings(source: Source, cluster: ClusterFile, advisor: Advisor) -> list[str]:
    """Warn if the restored etcd API is open, or lacks the backup's credentials or TLS."""
    if source.has_auth:
        return (
            [PLAIN_PASSWORDS] if any(url.startswith("http:") for url in cluster.etcd_urls) else []
        )
    warnings = insecure_warnings(cluster, advisor)
    if not cluster.etcd_listen or cluster.settings["etcd"].get("insecure"):
        return warnings
    saved, now = (
        (source.backup.origin.settings or {}).get("etcd", {}),
        recorded_config(cluster).etcd,
    )
    had_users = source.etcd is not None and source.etcd.snapshot.has_auth
    had_credentials = had_users or saved.get("ca") or any(key.role != "join" for key in source.keys)
    lost_tls = saved.get("cert") and not now.cert
    if needs_credentials(cluster, now) or not (had_credentials or lost_tls):
        return warnings
    up = suggest("cluster up --etcd-cert FILE --etcd-key FILE --etcd-ca FILE", cluster=cluster.name)
    warning = (
        f"the backup had {'credentials' if had_credentials else 'TLS'}, but this etcd API serves"
        " only this user and root, without credentials; to admit its clients: "
    )
    return [*warnings, advisor.render(warning + up)]


def changed_settings(backup: Backup, settings: Sections) -> list[Difference] | None:
    """Return how a restored cluster's settings differ from the backup's; None if it has none."""
    recorded = backup.origin.settings
    if recorded is None:
        return None
    return [one for one in differences(recorded, settings) if not one.key.startswith("machine.")]
