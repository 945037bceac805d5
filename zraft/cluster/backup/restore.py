"""Creating a new cluster from a backup: `plan_restore`, then `restore`.

The plan checks everything that it can and creates nothing, so a refusal leaves nothing. The caller
can show it and ask for confirmation.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

from msgspec.structs import asdict, replace

from zraft import clock
from zraft.advice import Advisor, suggest
from zraft.cluster.backup.backups import keys_in, machine_of
from zraft.cluster.backup.reporter import Reporter
from zraft.cluster.backup.restoring import (
    changed_settings,
    check_hosts,
    check_restorable,
    enables_auth,
    open_port_warnings,
    resumed_revision,
)
from zraft.cluster.backup.revisions import FirstRevision, choose_first_revision, saved_store
from zraft.cluster.backup.scratch import scratch_path
from zraft.cluster.backup.sources import Source
from zraft.cluster.checks.gateways import PLAIN_PASSWORDS, insecure_warnings
from zraft.cluster.checks.refusals import DEFAULT_NODES
from zraft.cluster.checks.settings import Difference
from zraft.cluster.lifecycle.up import UpEvent, UpResult, UpSpec
from zraft.cluster.provision.hosts_file import HostsFile
from zraft.config import Config, to_jsonable
from zraft.errors import Conflict, ControlError
from zraft.machine.object_settings import found_here
from zraft.storage.backups import Settings
from zraft.storage.scratch import remove_abandoned_near
from zraft.system.interrupts import exit_on_signals
from zraft.topology.addresses import KnownKey
from zraft.topology.paths import ClusterFile, advisor_for, cluster_dir, read_cluster

if TYPE_CHECKING:
    from zraft.cluster.backup.etcd_backups import EtcdBackup


@dataclass(frozen=True, kw_only=True)
class RestoreSpec:
    """What to restore, and into which cluster."""

    source: Source
    cluster: UpSpec  # as for an empty one; the state machine and the classes are the backup's
    hosts: HostsFile | None = None  # this host takes its key and port from it
    absent: Sequence[str] = ()  # hosts of that file that need not answer
    revision_above: int = 0
    small_leap: bool = False


@dataclass(frozen=True, kw_only=True)
class RestorePlan:
    """A restore that has passed its checks, and what it would change."""

    spec: RestoreSpec
    environ: Mapping[str, str]
    link: Path  # the new cluster's entry in STATE
    settings: Settings
    changed_settings: list[Difference] | None  # None: the backup has none to compare
    first_revision: FirstRevision | None  # if it began now; None: not the built-in store


@dataclass(frozen=True, kw_only=True)
class RestoreResult:
    """A restored cluster that has a leader, and how it differs from the saved one."""

    source: Source
    up: UpResult
    cluster: ClusterFile
    changed_settings: list[Difference] | None
    first_revision: FirstRevision | None
    keys: Sequence[KnownKey]  # valid again, even if they were revoked after the backup
    has_auth: bool
    security_warnings: list[str]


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
    check_restorable(link, backup.path, spec.cluster.nodes)
    if etcd is not None:
        etcd.check_quota(int(settings["store"]["max_bytes"]))
    elif spec.hosts is not None:
        check_hosts(backup, spec.hosts)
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
    from zraft.cluster.control import Cluster  # a plan does not need it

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
    advisor = advisor_for(plan.link, plan.environ)
    return _result(source, started, read_cluster(plan.link), first, advisor)


def _first_revision(spec: RestoreSpec, link: Path) -> FirstRevision | None:
    """Return where the store begins; None if the backup has another state machine."""
    backup, etcd = spec.source.backup, spec.source.etcd
    above, small_leap = spec.revision_above, spec.small_leap
    saved = saved_store(backup) if etcd is None else etcd.saved
    if saved is None:
        if above or small_leap:
            raise ControlError(
                "--revision-above and --small-leap are for the built-in store",
                why=f"the state machine of {backup.path} is {backup.origin.machine}",
                try_="the same command without them",
            )
        return None
    chosen = choose_first_revision(saved, clock.wall_time_ns(), above=above, small_leap=small_leap)
    resumed = resumed_revision(link, above, with_users=spec.source.has_etcd_users)
    return chosen if resumed is None else chosen._replace(revision=resumed)


def _claim_first_host(plan: RestorePlan, hosts: HostsFile, report: Reporter) -> tuple[str, int]:
    """Take this host's key, address and port from the file, if no other host has a cluster."""
    from zraft.cluster.provision.bootstrap import claim_address, purge_advice

    address, absent = plan.spec.cluster.host, plan.spec.absent
    advisor = advisor_for(plan.link, plan.environ)
    place = claim_address(plan.link, hosts, address, absent, advisor, report.warning)
    if place is None:
        raise Conflict(
            "a host of the file has a cluster already; nothing was restored",
            why="a backup becomes a new cluster, and each host's key belongs to one cluster",
            try_=(
                *purge_advice(hosts, hosts.find(address), absent),
                suggest(
                    "host keys NAME:PORT...", note="makes a file for another cluster beside it"
                ),
            ),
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


def _result(
    source: Source,
    up: UpResult,
    cluster: ClusterFile,
    first: FirstRevision | None,
    advisor: Advisor,
) -> RestoreResult:
    backup, etcd = source.backup, source.etcd
    keys = [] if etcd else keys_in(backup)
    had_credentials = etcd.snapshot.has_auth if etcd else any(key.role != "join" for key in keys)
    has_auth = etcd.has_users and etcd.snapshot.has_auth if etcd else enables_auth(backup)
    warnings = []
    if not has_auth:
        warnings += insecure_warnings(cluster, advisor)
        warnings += map(
            advisor.render, open_port_warnings(backup, cluster, had_credentials=had_credentials)
        )
    elif any(url.startswith("http:") for url in cluster.etcd_urls):
        warnings.append(PLAIN_PASSWORDS)
    return RestoreResult(
        source=source,
        up=up,
        cluster=cluster,
        changed_settings=None if source.imported else changed_settings(backup, cluster.settings),
        first_revision=first,
        keys=keys,
        has_auth=has_auth,
        security_warnings=warnings,
    )
