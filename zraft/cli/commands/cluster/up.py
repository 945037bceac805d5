"""`zraft cluster up`: create or start a cluster.

The command turns its flags into an `UpSpec`, passes that to `Cluster.up`, and reports the result
with `zraft.cli.render.up`. To add a flag, declare it below, add a field to `UpFlags` and a
parameter to `up`, use the field in `_make_spec`, and give it a group in `UpCommand`.
"""

from __future__ import annotations

import os
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Literal, NamedTuple

import typer

from zraft.advice import suggest
from zraft.cli.commands.cluster.group import (
    UP_TIMEOUT_MS,
    Listen,
    app,
    own_memory_warnings,
    parse_host_flags,
)
from zraft.cli.commands.config import ConfigFile, cluster_settings
from zraft.cli.errors import EXIT_OK
from zraft.cli.options import CommandContext, command
from zraft.cli.render.up import print_changes, print_up, show_progress, up_document
from zraft.cli.shared.etcd_flags import (
    Etcd,
    EtcdCa,
    EtcdCert,
    EtcdFlags,
    EtcdInsecure,
    EtcdKey,
)
from zraft.cli.shared.hosts import (
    bootstrap_address,
    hosts_path,
    key_removed_if_refused,
    wait_for_hosts,
)
from zraft.cli.stdout import make_file_private
from zraft.errors import ControlError, NotRunning, Unavailable, ZraftError

if TYPE_CHECKING:
    from zraft.cluster.checks.settings import Difference
    from zraft.cluster.control import UpResult, UpSpec
    from zraft.topology.paths import ClusterFile

INVITE_TIMEOUT_MS = 10_000

Nodes = Annotated[
    int | None, typer.Option("--nodes", "-n", metavar="N", help="Number of nodes (default: 5).")
]
Directory = Annotated[
    str | None,
    typer.Option("--dir", metavar="DIR", help="Keep the cluster's data in this directory."),
]
Machine = Annotated[
    str | None,
    typer.Option(
        "--state-machine",
        metavar="MODULE:CLASS",
        help="Replicate this state machine instead of the key-value store.",
    ),
]
Objects = Annotated[
    list[str] | None,
    typer.Option(
        "--object",
        metavar="MODULE:CLASS",
        help="Add this replicated class beside the key-value store. Repeat it for several.",
    ),
]
Transport = Annotated[
    str | None,
    typer.Option(
        "--transport", metavar="KIND", help="Transport between nodes: ipc (default) or tcp."
    ),
]
Host = Annotated[
    str | None,
    typer.Option(
        "--host",
        metavar="ADDR[:PORT]",
        help="Advertise this address, so that other machines can join (encrypted; default: -n 1).",
    ),
]
Http = Annotated[
    str | None,
    typer.Option(
        "--http",
        metavar="[ADDR:]PORT",
        help="Address for /live, /ready and /metrics, or off (default: 127.0.0.1 with tcp).",
    ),
]
Hosts = Annotated[
    Path | None,
    typer.Option(
        "--hosts",
        metavar="FILE",
        help="Bootstrap a cluster of the hosts in this file, unless it exists (env: ZRAFT_HOSTS).",
    ),
]
Absent = Annotated[
    list[str] | None,
    typer.Option(
        "--absent", metavar="NAME", help="Bootstrap without this host, which never existed."
    ),
]
Dashboard = Annotated[
    bool, typer.Option("--dashboard", help="Also print a link to the web dashboard.")
]
Foreground = Annotated[
    bool, typer.Option("--foreground", "-F", help="Keep running, and stop the nodes on Ctrl-C.")
]
NoRestart = Annotated[bool, typer.Option("--no-restart", help="Do not restart nodes that crash.")]
Ephemeral = Annotated[
    bool,
    typer.Option(
        "--ephemeral", help="Keep the data in a temporary directory, deleted by cluster down."
    ),
]
AcceptReplay = Annotated[
    bool,
    typer.Option(
        "--accept-replay",
        help="Let stopped nodes replay their logs with edited code. Past results may change.",
    ),
]
Faults = Annotated[
    bool | None,
    typer.Option("--faults/--no-faults", help="Allow or forbid zraft fault (default: allow)."),
]


class UpFlags(NamedTuple):
    """The flags of `cluster up`, as the user gave them."""

    nodes: int | None
    directory: str | None
    file: Path | None
    machine: str | None
    objects: Sequence[str]
    transport: str | None
    host: str | None
    listen: str | None
    http: str | None
    hosts: Path | None
    absent: Sequence[str]
    dashboard: bool
    foreground: bool
    no_restart: bool
    ephemeral: bool
    accept_replay: bool
    faults: bool | None
    etcd: EtcdFlags


@command(
    app,
    "cluster up",
    examples=[
        "zraft cluster up -n 5",
        "zraft cluster up -C exp1 -n 3 --ephemeral",
        "zraft cluster up -n 5 --dashboard",
        "zraft cluster up -n 3 --etcd",
        "zraft cluster up --config classroom",
        "zraft cluster up --host 10.0.0.1",
        "zraft cluster up -n 3 --object examples.inventory:Inventory",
        "zraft cluster up -C bank -n 3 --state-machine examples.bank:Bank",
    ],
    groups={
        "Everyday options": "--nodes --object --dashboard --config",
        "Data": "--dir --ephemeral --state-machine --accept-replay",
        "Processes": "--foreground --no-restart --faults",
        "Network and several hosts": "--host --listen --hosts --absent --transport --http",
        "The etcd API": "--etcd --etcd-cert --etcd-key --etcd-ca --etcd-insecure",
    },
)
def up(
    run: CommandContext,
    nodes: Nodes = None,
    directory: Directory = None,
    file: ConfigFile = None,
    objects: Objects = None,
    machine: Machine = None,
    transport: Transport = None,
    host: Host = None,
    listen: Listen = None,
    http: Http = None,
    hosts: Hosts = None,
    absent: Absent = None,
    dashboard: Dashboard = False,
    foreground: Foreground = False,
    no_restart: NoRestart = False,
    ephemeral: Ephemeral = False,
    faults: Faults = None,
    etcd: Etcd = None,
    etcd_cert: EtcdCert = None,
    etcd_key: EtcdKey = None,
    etcd_ca: EtcdCa = None,
    etcd_insecure: EtcdInsecure = False,
    accept_replay: AcceptReplay = False,
) -> int:
    """Start a cluster and wait until it has a leader. Create the cluster if there is none.

    A cluster that is already running stays as it is. For a stopped one, flags and variables change
    only their settings, and a file replaces all. Each change is printed.
    """
    flags = UpFlags(
        nodes=nodes,
        directory=directory,
        file=file,
        machine=machine,
        objects=objects or (),
        transport=transport,
        host=host,
        listen=listen,
        http=http,
        hosts=hosts,
        absent=absent or (),
        dashboard=dashboard,
        foreground=foreground,
        no_restart=no_restart,
        ephemeral=ephemeral,
        accept_replay=accept_replay,
        faults=faults,
        etcd=EtcdFlags(etcd, etcd_cert, etcd_key, etcd_ca, etcd_insecure),
    )
    return _up(run, flags)


def _up(run: CommandContext, flags: UpFlags) -> int:
    from zraft.cluster.checks.gateways import forgotten_tls_warnings
    from zraft.cluster.provision.hosts_file import read_hosts_file

    before = _cluster_file(run)
    previous_host = "" if before is None else before.host
    address, port, bound = _parse_host(flags, previous_host)
    path = hosts_path(run, flags.hosts)
    hosts = None if path is None else read_hosts_file(path)
    with key_removed_if_refused(run.directory, hosts):
        if hosts is not None:
            bootstrap = bootstrap_address(run, hosts, address, flags.absent)
            if bootstrap is None:
                return _exists_elsewhere(run)
            address, port = bootstrap
        result = _start(run, _make_spec(run, flags, address, port, bound), before)
    if before is not None:
        result.warnings += forgotten_tls_warnings(before, run.cluster_file())
    result.warnings += own_memory_warnings(run)
    invites = hosts is None and _became_joinable(run, address, previous_host)
    _report(run, flags, result, first_invitation(run) if invites else "", _changes(run, before))
    if hosts is not None:
        for line in wait_for_hosts(run, hosts, flags.absent):
            run.out.message(line)
    return _wait_in_foreground(run, result)


def _cluster_file(run: CommandContext) -> ClusterFile | None:
    """Return the cluster file as it is now; None if there is no such cluster."""
    try:
        return run.cluster_file()
    except NotRunning:
        return None


def _changes(run: CommandContext, before: ClusterFile | None) -> list[Difference]:
    """Return what has changed in an existing cluster since `before`."""
    from zraft.cluster.checks.settings import recorded_changes

    after = None if before is None else _cluster_file(run)
    return [] if before is None or after is None else recorded_changes(before, after)


def _parse_host(flags: UpFlags, previous_host: str) -> tuple[str, int, str | None]:
    """Return the advertised address, its port and the bind address. Check a new address."""
    from zraft.cluster.connect.ports import check_own_name

    if flags.host is not None and flags.transport == "ipc":
        raise ControlError(
            "--host and --transport ipc contradict each other", why="ipc has no host"
        )
    address, port, bound = parse_host_flags(flags.host, flags.listen)
    if address != previous_host:
        check_own_name(address, ours=flags.listen is None)
    return address, port, bound


def _parse_transport(text: str | None) -> Literal["ipc", "tcp"] | None:
    match text:
        case None | "ipc" | "tcp":
            return text
        case _:
            raise ControlError(
                f'--transport: no transport "{text}"', why="possible values: ipc, tcp"
            )


def _http_address(run: CommandContext, flags: UpFlags) -> str | None:
    from zraft.cluster.connect.ports import parse_http

    http = parse_http(flags.http)
    if not flags.dashboard:
        return http
    from zraft.cli.commands.dashboard import dashboard_address

    return dashboard_address(run, http)


def _make_spec(
    run: CommandContext, flags: UpFlags, host: str, port: int, listen: str | None
) -> UpSpec:
    import msgspec

    from zraft.cluster.connect.supervisors.record import recorded_config
    from zraft.cluster.control import UpSpec
    from zraft.cluster.settings_resolver import check_new_code
    from zraft.config import Machine

    settings = cluster_settings(run, flags.file, flags.faults, flags.machine, objects=flags.objects)
    cluster = _cluster_file(run)
    if settings is not None:  # a file or a variable may name classes too
        machine = msgspec.convert(settings["machine"], Machine)
        check_new_code(machine, None if cluster is None else recorded_config(cluster))
    recorded = {} if cluster is None else cluster.settings.get("etcd", {})
    return UpSpec(
        name=run.cluster,
        nodes=flags.nodes,
        directory=flags.directory,
        transport=_parse_transport(flags.transport),
        http=_http_address(run, flags),
        settings=settings,
        etcd=flags.etcd.overrides({} if settings is None else settings["etcd"], recorded),
        ephemeral=flags.ephemeral,
        accept_replay=flags.accept_replay,
        foreground=flags.foreground,
        restart=False if flags.no_restart else None,
        host=host,
        port=port,
        listen=listen,
        timeout_ms=run.timeout_ms(UP_TIMEOUT_MS),
    )


def _start(run: CommandContext, spec: UpSpec, before: ClusterFile | None) -> UpResult:
    """Start the cluster. Changes are recorded before nodes start, so a failure names them too."""
    from zraft.cluster.control import Cluster

    try:
        with run.out.working("starting"):
            return Cluster.up(spec, run.environ, lambda event: show_progress(run.out, event))
    except ZraftError as error:
        if changes := _changes(run, before):
            changed = f"changed {', '.join(map(str, changes))}"
            error.why = "\n".join(filter(None, [error.why, changed]))
        raise
    except KeyboardInterrupt:
        print_changes(run, _changes(run, before))
        run.out.message(
            "\nnodes that have started keep running; continue: "
            + suggest("cluster up")
            + "   stop: "
            + suggest("cluster down")
        )
        raise


def _became_joinable(run: CommandContext, address: str, previous_host: str) -> bool:
    """Return whether the cluster has a new advertised address and no other host yet."""
    file = run.cluster_file()  # `host run --host` may have set the address
    is_new = file.host != previous_host and (address != "" or bool(file.hosts))
    return is_new and not file.elsewhere


def first_invitation(run: CommandContext) -> str:
    """Return a join code that is valid for an hour; empty if the cluster cannot issue one yet."""
    from zraft.cluster.control import Cluster
    from zraft.cluster.provision.join import INVITATION_MS, invite

    make_file_private(run.out.stdout)
    cluster = Cluster.open(run.cluster, run.environ)
    try:
        return str(invite(cluster, for_ms=INVITATION_MS, uses=0, timeout_ms=INVITE_TIMEOUT_MS))
    except Unavailable as error:
        run.out.message(f"no invitation yet: {error.what}; later: " + suggest("cluster invite"))
        return ""


def _report(
    run: CommandContext,
    flags: UpFlags,
    result: UpResult,
    invitation: str,
    changes: Sequence[Difference],
) -> None:
    document = up_document(result, run.cluster_file(), invitation)
    document["changes"] = [change._asdict() for change in changes]
    if not run.out.machine:
        print_changes(run, changes)
    if flags.dashboard:
        from zraft.cli.commands.dashboard import page_url

        document["dashboard"] = page_url(run, "act")
    run.out.result(document, lambda: print_up(run, result, invitation))
    if flags.dashboard and not run.out.machine:
        run.out.line(f"See    {document['dashboard']}")
    run.out.stdout.flush()


def _exists_elsewhere(run: CommandContext) -> int:
    """Report that another host has bootstrapped the cluster, which this host joins on its own."""
    document = {
        "schema": "zraft.cluster.up/1",
        "ok": True,
        "cluster": run.cluster,
        "created": False,
        "already_running": True,
        "changes": [],
    }
    text = (
        f'Cluster "{run.cluster}" exists already; this host joins it by itself ('
        + suggest("host run")
        + ")"
    )
    run.out.result(document, lambda: run.out.line(text))
    return EXIT_OK


def _wait_in_foreground(run: CommandContext, result: UpResult) -> int:
    """With `--foreground`, wait until the supervisor exits and return its exit code."""
    if result.foreground is None:
        return EXIT_OK
    run.out.message(
        f"Running in the foreground as pid {result.foreground.pid}; press Ctrl-C to stop"
    )
    if os.getpid() == 1:
        _copy_logs(run, result.foreground.pid)
    code = result.foreground.wait()
    run.out.message("Stopped. Start it again: " + suggest("cluster up"))
    return code


def _copy_logs(run: CommandContext, supervisor_pid: int) -> None:
    """Give a container the log that it would have under `host run`, until the supervisor ends."""
    from zraft.cluster.connect.supervisors.launch import wait_for_end
    from zraft.cluster.logs.service import POLL_MS, ServiceLog

    with closing(ServiceLog(run.directory, quiet=run.out.quiet, copies_supervisor=True)) as log:
        while not wait_for_end(supervisor_pid, POLL_MS):
            log.copy()
        log.copy()
