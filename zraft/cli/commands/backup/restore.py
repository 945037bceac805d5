"""`zraft backup restore`: its flags, its question, and the report that a recovery prints too."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

import msgspec

from zraft.advice import joined, suggest
from zraft.cli.commands.backup.contents import (
    backup_document,
    key_documents,
    print_revived_keys,
    settings_lines,
)
from zraft.cli.commands.backup.etcd_snapshots import (
    contents,
    etcd_document,
    etcd_warnings,
    left_out,
)
from zraft.cli.commands.backup.sqlite_files import import_document, import_warnings, imported_rows
from zraft.cli.commands.cluster.group import UP_TIMEOUT_MS, parse_host_flags
from zraft.cli.commands.cluster.up import first_invitation
from zraft.cli.confirm import confirm
from zraft.cli.options import CommandContext
from zraft.cli.output import plural
from zraft.cli.render.up import join_command, print_etcd_api, show_progress
from zraft.cli.shared.etcd_flags import EtcdFlags
from zraft.cli.shared.hosts import wait_for_hosts
from zraft.cluster.backup.revisions import revision_note, revision_warnings
from zraft.cluster.checks.gateway_texts import gateway_cause
from zraft.errors import ControlError, ZraftError

if TYPE_CHECKING:
    from zraft.cluster.backup.restore import RestorePlan, RestoreResult
    from zraft.cluster.backup.sources import Source
    from zraft.cluster.provision.hosts_file import HostsFile

WITH_SETTINGS = "With --with-settings, backup restore takes the backup's instead."


class RestoreFlags(NamedTuple):
    """The flags of `backup restore`, by their names and as the user gave them."""

    nodes: int | None
    with_settings: bool
    host: str | None
    listen: str | None
    hosts: Path | None
    absent: Sequence[str]
    dir: str | None
    http: str | None
    etcd: str | None
    etcd_cert: Path | None
    etcd_key: Path | None
    etcd_ca: Path | None
    etcd_insecure: bool
    skip_hash_check: bool
    revision_above: int | None = None
    small_leap: bool = False
    with_users: bool = False
    object: str | None = None

    def words(self) -> list[str]:
        """Return them as on a command line."""
        words = []
        for name, value in self._asdict().items():
            flag = f"--{name.replace('_', '-')}"
            for one in value if name == "absent" else [value]:
                if one is not None and one is not False:
                    words += [flag] if one is True else [flag, str(one)]
        return words


def restore_backup(
    run: CommandContext,
    path: Path,
    flags: RestoreFlags,
    *,
    confirmed: bool,
    source: Source | None = None,
) -> None:
    """Create the cluster that `-C` names from a backup, report it, and wait for further hosts.

    `source` is given if the backup was just made of an SQLite file, and needs no check.
    """
    from zraft.cli.commands.config import cluster_settings
    from zraft.cluster.backup.restore import RestoreSpec, plan_restore, restore, settings_of
    from zraft.cluster.backup.sources import read_source
    from zraft.cluster.connect.ports import parse_http
    from zraft.cluster.lifecycle.up import UpFailed, UpSpec
    from zraft.cluster.provision.hosts_file import read_hosts_file
    from zraft.config import Config, Testing, to_jsonable

    address, port, bound = _parse_host(flags)
    hosts = None if flags.hosts is None else read_hosts_file(flags.hosts)
    if hosts is not None:
        address = address or hosts.find(address).address
    http = parse_http(flags.http)
    if source is None:
        source = read_source(
            path, run.out, skip_hash_check=flags.skip_hash_check, with_users=flags.with_users
        )
    if flags.with_settings:
        settings = settings_of(source.backup, address, bound or "")
    else:
        saved = (source.backup.origin.settings or {}).get("testing", {})
        like = Config(testing=Testing("refused")) if saved.get("faults") == "refused" else Config()
        settings = cluster_settings(run, None, None, None, like=like) or to_jsonable(like)
    overrides = EtcdFlags(
        flags.etcd, flags.etcd_cert, flags.etcd_key, flags.etcd_ca, flags.etcd_insecure
    ).overrides(settings["etcd"], recorded={})
    cluster = UpSpec(
        name=run.cluster,
        nodes=flags.nodes,
        settings=settings,
        directory=flags.dir,
        host=address,
        port=port,
        listen=bound,
        http=http,
        etcd=overrides,
        timeout_ms=run.timeout_ms(UP_TIMEOUT_MS),
    )
    spec = RestoreSpec(
        source=source,
        cluster=cluster,
        hosts=hosts,
        absent=flags.absent,
        revision_above=flags.revision_above or 0,
        small_leap=flags.small_leap,
    )
    plan = plan_restore(spec, run.environ)
    if not confirmed:
        _confirm(run, plan, flags)
    try:
        restored = restore(plan, run.out, partial(show_progress, run.out))
    except ZraftError as error:
        if isinstance(error, UpFailed) and not (source.etcd or source.imported):
            verify = suggest("backup verify", path)
            error.advice = (*error.advice, verify + "    lists the keys that are valid again")
        elif flags.with_settings and settings["etcd"]["listen"] and gateway_cause(error.what):
            error.advice = (*error.advice, "--etcd off    leaves out the backup's etcd gateways")
        raise
    invitation = first_invitation(run) if address and hosts is None else ""
    print_restored(run, restored, invitation, with_settings=flags.with_settings, hosts=hosts)
    if hosts is not None:
        _let_hosts_join(run, hosts, flags)


def _parse_host(flags: RestoreFlags) -> tuple[str, int, str | None]:
    """Return the advertised address, its port and the bind address."""
    from zraft.cluster.connect.ports import check_own_name

    if flags.hosts is not None and flags.dir is not None:
        raise ControlError(
            "--dir and --hosts exclude each other",
            why="the hosts of a file keep their data under ZRAFT_HOME",
            try_="set ZRAFT_HOME on each host instead",
        )
    address, port, bound = parse_host_flags(flags.host, flags.listen)
    check_own_name(address, ours=flags.listen is None)
    return address, port, bound


def _confirm(run: CommandContext, plan: RestorePlan, flags: RestoreFlags) -> None:
    """Ask, after showing the settings that would change: they are easier to choose now."""
    if not run.no_input:
        for warning in revision_warnings(plan.first_revision):
            run.out.warning(warning)  # now, because a revision never comes down again
        if plan.changed_settings:
            run.out.message(joined("\n", settings_lines(plan.changed_settings)))
            if not flags.with_settings:
                run.out.message(WITH_SETTINGS)
    path = plan.spec.source.backup.path
    what = f'Create cluster "{run.cluster}" from {path}'
    confirm(
        run, what, flag="--yes", again=suggest("backup restore", path).with_flags(*flags.words())
    )


def _let_hosts_join(run: CommandContext, hosts: HostsFile, flags: RestoreFlags) -> None:
    run.out.stdout.flush()
    try:
        for line in wait_for_hosts(run, hosts, flags.absent):
            run.out.message(line)
    except ZraftError as error:  # the cluster exists now, so the same command would be refused
        again = suggest("cluster up", hosts=flags.hosts)
        error.advice = (*error.advice, again + "    lets the others join the restored cluster")
        raise


def print_restored(
    run: CommandContext,
    restored: RestoreResult,
    invitation: str = "",
    *,
    with_settings: bool = False,
    hosts: HostsFile | None = None,
) -> None:
    """Report the restored cluster, how it differs from the saved one, and what to do next."""
    backup, etcd, imported = restored.source
    result, cluster, keys = restored.up, restored.cluster, restored.keys
    first, changes = restored.first_revision, restored.changed_settings
    warnings = [
        *result.warnings,
        *(etcd_warnings(etcd) if etcd else ()),
        *revision_warnings(first),
        *(import_warnings(imported) if imported else ()),
        *restored.security_warnings,
    ]
    revision = first.revision if first else 0
    note = revision_note(first) if first and not imported else None
    document = {
        "schema": "zraft.backup.restore/1",
        "ok": True,
        "backup": backup_document(backup),
        "cluster": result.name,
        "cluster_id": cluster.cluster_id,
        "dir": result.directory,
        "nodes": [{"name": name, "pid": pid} for name, pid in result.pids.items()],
        "leader": result.leader,
        "term": result.term,
        "revision": revision or None,
        "revision_note": note,
        "elapsed_ms": result.elapsed_ms,
        "changed_settings": msgspec.to_builtins(changes),
        "keys": key_documents(keys),
        "join": invitation or None,
        "warnings": warnings,
        "etcd": etcd_document(etcd),
        "etcd_urls": cluster.etcd_urls,
        "sqlite": import_document(imported) if imported else None,
    }

    def human() -> None:
        from zraft.cli.shared.users import named_roles

        out, count = run.out, plural(len(result.pids), "node")
        state = f'index {backup.meta.index} of "{backup.origin.cluster}"'
        if etcd is not None:
            state = f"{contents(etcd)} of etcd"
        elif imported is not None:
            state = imported_rows(imported)
        out.line(
            f"Restored {state} into the new cluster"
            f' "{result.name}" ({count}, id {cluster.cluster_id}); leader {result.leader}'
            f" in term {result.term}"
        )
        print_etcd_api(run, cluster, has_auth=restored.has_auth)
        if imported is not None:
            out.line("To look at the tables: " + suggest("sql", imported.class_name))
        elif etcd is None:
            out.lines(map(out.render, settings_lines(changes)))
        else:
            out.line(f"Left out: {left_out(etcd)}.")
            if not cluster.settings.get("etcd", {}).get("listen"):
                out.line("To serve etcd's clients: " + suggest("cluster up --etcd"))
        if changes and not with_settings:
            out.line(WITH_SETTINGS)
        if note:
            out.line(note)
        print_revived_keys(run, keys, named_roles(run, [key.role for key in keys]), cluster, hosts)
        if invitation:
            out.line("On each further machine, within the hour:")
            out.line(f"  {join_command(run, invitation)}")
        out.line(f"Data   {result.directory}      Next   " + suggest("cluster status"))
        for warning in warnings:
            out.warning(warning)

    run.out.result(document, human)
