"""`zraft backup restore`: its flags, its question, and the report that a recovery prints too."""

from functools import partial
from pathlib import Path
from typing import Annotated, NamedTuple

from zraft.advice import joined, suggest
from zraft.cli.commands.backup.contents import (
    etcd_contents,
    etcd_left_out,
    imported_rows,
    print_revived_keys,
    settings_lines,
)
from zraft.cli.commands.cluster.group import UP_TIMEOUT_MS, Listen, parse_host_flags
from zraft.cli.commands.cluster.up import Absent, Directory, Host, Http, Nodes, first_invitation
from zraft.cli.commands.cluster.up_report import join_command, print_etcd_api, show_progress
from zraft.cli.confirm import confirm
from zraft.cli.options import CommandContext
from zraft.cli.output import plural
from zraft.cli.parameters import option, switch
from zraft.cli.shared.etcd_flags import Etcd, EtcdCa, EtcdCert, EtcdFlags, EtcdInsecure, EtcdKey
from zraft.cli.shared.hosts import check_absent, wait_for_hosts
from zraft.cluster.backup.results import RestoreResult
from zraft.cluster.backup.revisions import revision_warnings
from zraft.errors import ControlError, ZraftError
from zraft.inputs.files import shown_path, typed_path
lazy from zraft.cli.commands.config import cluster_settings
lazy from zraft.cli.shared.users import named_roles
lazy from zraft.cluster.backup.restore import (
    RestorePlan,
    RestoreSpec,
    imported_source,
    plan_restore,
    restore,
    settings_of,
)
lazy from zraft.cluster.backup.sources import Source, check_sqlite, read_source
lazy from zraft.cluster.connect.ports import check_own_name, parse_http
lazy from zraft.cluster.lifecycle.up import UpFailed, UpSpec
lazy from zraft.cluster.provision.hosts_file import HostsFile, read_hosts_file
lazy from zraft.config import Config, Testing, to_jsonable

WITH_SETTINGS = "With --with-settings, backup restore takes the backup's instead."


SkipHashCheck = Annotated[
    bool,
    switch("Accept etcd's member/snap/db, which has no hash, or a Database with damaged rows."),
]


class RestoreFlags(NamedTuple):
    """The flags of `backup restore`, by their names and as the user gave them."""

    nodes: Nodes = None
    with_settings: bool = switch("Use the backup's settings, not your usual ones.")
    host: Host = None
    listen: Listen = None
    hosts: Path | None = option("FILE", "Restore onto the hosts in this file, from the first.")
    absent: Absent = None
    dir: Directory = None
    http: Http = None
    etcd: Etcd = None
    etcd_cert: EtcdCert = None
    etcd_key: EtcdKey = None
    etcd_ca: EtcdCa = None
    etcd_insecure: EtcdInsecure = False
    skip_hash_check: SkipHashCheck = False
    with_users: bool = switch("Take etcd's users and roles even if its authentication was off.")
    object: str | None = option("MODULE:CLASS", "Import an SQLite file into this zraft.Database.")
    revision_above: int | None = option("N", "Continue above this revision.", min=0, max=1 << 62)
    small_leap: bool = switch("Keep revisions below 10^14, for a backup before 0.7.0.")

    def words(self) -> list[str]:
        """Return them as on a command line."""
        words = []
        for name, value in self._asdict().items():
            flag = f"--{name.replace('_', '-')}"
            for one in value if isinstance(value, list) else [value]:
                if one is not None and one is not False:
                    words += [flag] if one is True else [flag, str(one)]
        return words


def import_database(
    run: CommandContext, path: Path, flags: RestoreFlags, *, confirmed: bool
) -> None:
    """Convert an SQLite file to a temporary backup, and restore that."""
    assert flags.object is not None, "it is an import"
    check_sqlite(path)
    if flags.with_settings or flags.with_users or flags.skip_hash_check:
        raise ControlError(
            "--with-settings, --with-users and --skip-hash-check are not for an SQLite file",
            try_="the same command without them",
        )
    with imported_source(
        path,
        flags.object,
        run.directory,
        run.out,
        directory=flags.dir,
        nodes=flags.nodes,
        confirm=lambda: None if confirmed else _confirm(run, path, flags),
    ) as source:
        restore_backup(run, source.backup.path, flags, confirmed=True, source=source)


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
        absent=flags.absent or (),
        revision_above=flags.revision_above or 0,
        small_leap=flags.small_leap,
    )
    plan = plan_restore(spec, run.environ)
    if not confirmed:
        if not run.no_input:
            _show_plan(run, plan, flags)
        _confirm(run, source.backup.path, flags)
    try:
        restored = restore(plan, run.out, partial(show_progress, run.out))
    except ZraftError as error:
        if isinstance(error, UpFailed) and not (source.etcd or source.imported):
            verify = suggest(
                "backup verify", typed_path(path), note="lists the keys that are valid again"
            )
            error.advice = (*error.advice, verify)
        elif flags.with_settings and settings["etcd"]["listen"] and error.section == "etcd":
            error.advice = (*error.advice, "--etcd off    leaves out the backup's etcd gateways")
        raise
    if address and hosts is None:
        restored.join = first_invitation(run) or None
    print_restored(run, restored, source, with_settings=flags.with_settings, hosts=hosts)
    if hosts is not None:
        _let_hosts_join(run, hosts, flags)


def _parse_host(flags: RestoreFlags) -> tuple[str, int, str | None]:
    """Return the advertised address, its port and the bind address."""
    check_absent(flags.absent, flags.hosts)
    if flags.hosts is not None and flags.dir is not None:
        raise ControlError(
            "--dir and --hosts exclude each other",
            why="the hosts of a file keep their data under ZRAFT_HOME",
            try_="set ZRAFT_HOME on each host instead",
        )
    address, port, bound = parse_host_flags(flags.host, flags.listen)
    check_own_name(address, ours=flags.listen is None)
    return address, port, bound


def _show_plan(run: CommandContext, plan: RestorePlan, flags: RestoreFlags) -> None:
    """Show what would change: settings are easier to choose now, and a revision never falls."""

    for warning in revision_warnings(plan.first_revision):
        run.out.warning(warning)
    if plan.changed_settings:
        run.out.message(joined("\n", settings_lines(plan.changed_settings)))
        if not flags.with_settings:
            run.out.message(WITH_SETTINGS)


def _confirm(run: CommandContext, path: Path, flags: RestoreFlags) -> None:
    again = suggest("backup restore", typed_path(path)).with_flags(*flags.words())
    confirm(
        run, f'Create cluster "{run.cluster}" from {shown_path(path)}', flag="--yes", again=again
    )


def _let_hosts_join(run: CommandContext, hosts: HostsFile, flags: RestoreFlags) -> None:
    run.out.stdout.flush()
    try:
        for line in wait_for_hosts(run, hosts, flags.absent or ()):
            run.out.message(line)
    except ZraftError as error:  # the cluster exists now, so the same command would be refused
        note = "lets the others join the restored cluster"
        error.advice = (*error.advice, suggest("cluster up", hosts=flags.hosts, note=note))
        raise


def print_restored(
    run: CommandContext,
    restored: RestoreResult,
    source: Source,
    *,
    with_settings: bool = False,
    hosts: HostsFile | None = None,
) -> None:
    """Report the restored cluster, how it differs from the saved one, and what to do next."""

    def human() -> None:
        out, cluster, keys = run.out, run.cluster_file(), restored.keys
        backup, etcd, imported = source
        state = f'index {backup.meta.index} of "{backup.origin.cluster}"'
        if etcd is not None:
            state = f"{etcd_contents(etcd)} of etcd"
        elif imported is not None:
            state = imported_rows(imported)
        out.line(
            f'Restored {state} into the new cluster "{restored.cluster}"'
            f" ({plural(len(restored.nodes), 'node')}, id {restored.cluster_id});"
            f" leader {restored.leader} in term {restored.term}"
        )
        print_etcd_api(run, cluster, has_auth=source.has_auth)
        if imported is not None:
            out.line("To look at the tables: " + suggest("sql", imported.class_name))
        elif etcd is None:
            out.lines(map(out.render, settings_lines(restored.changed_settings)))
        else:
            out.line(f"Left out: {etcd_left_out(etcd)}.")
            if not cluster.settings.get("etcd", {}).get("listen"):
                out.line("To serve etcd's clients: " + suggest("cluster up --etcd"))
        if restored.changed_settings and not with_settings:
            out.line(WITH_SETTINGS)
        if note := restored.revision_note:
            out.line(note)
        print_revived_keys(run, keys, named_roles(run, [key.role for key in keys]), cluster, hosts)
        if invitation := restored.join:
            out.line("On each further machine, within the hour:")
            out.line(f"  {join_command(run, invitation)}")
        out.line(f"Data   {restored.dir}      Next   " + suggest("cluster status"))
        for warning in restored.warnings:
            out.warning(warning)

    run.out.result(restored, human)
