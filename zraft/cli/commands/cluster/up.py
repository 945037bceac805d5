"""`zraft cluster up`: create or start a cluster.

The command turns its flags into an `UpSpec`, passes that to `Cluster.up`, and prints the result
with `up_report`. A new flag is a parameter of `up`, and a field of `UpSpec`.
"""

import os
from collections.abc import Sequence
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Annotated, Literal

import typer

from zraft.advice import suggest
from zraft.cli.commands.cluster.group import UP_TIMEOUT_MS, Listen, app, parse_host_flags
from zraft.cli.commands.cluster.up_report import print_changes, print_up, show_progress
from zraft.cli.commands.config import ConfigFile, cluster_settings
from zraft.cli.errors import EXIT_OK
from zraft.cli.options import CommandContext, command
from zraft.cli.parameters import option, switch
from zraft.cli.shared.etcd_flags import Etcd, EtcdCa, EtcdCert, EtcdFlags, EtcdInsecure, EtcdKey
from zraft.cli.shared.hosts import check_absent, hosts_path, wait_for_hosts
from zraft.cli.stdout import make_file_private
from zraft.errors import ControlError, Unavailable, ZraftError
from zraft.protocol.results import Result
lazy from zraft.cli.commands.dashboard import dashboard_address, page_url
lazy from zraft.cluster.checks.gateways import forgotten_tls_warnings
lazy from zraft.cluster.checks.settings import recorded_changes
lazy from zraft.cluster.connect.ports import check_own_name, parse_http
lazy from zraft.cluster.connect.supervisors.launch import wait_for_end
lazy from zraft.cluster.connect.supervisors.record import find_cluster
lazy from zraft.cluster.control import Cluster, UpResult, UpSpec
lazy from zraft.cluster.lifecycle.environments import own_memory_warnings
lazy from zraft.cluster.logs.service import POLL_MS, ServiceLog
lazy from zraft.cluster.provision.hosts_file import HostsFile, read_hosts_file
lazy from zraft.cluster.provision.keyring import INVITATION_MS, invite
lazy from zraft.topology.paths import ClusterFile

INVITE_TIMEOUT_MS = 10_000

Nodes = Annotated[int | None, option("N", "Number of nodes (default: 5).", names="-n")]
Directory = Annotated[
    str | None, option("DIR", "Keep the cluster's data in this directory.", names="--dir")
]
Machine = Annotated[
    str | None,
    option(
        "MODULE:CLASS",
        "Replicate this state machine instead of the key-value store.",
        names="--state-machine",
    ),
]
Objects = Annotated[
    list[str] | None,
    option(
        "MODULE:CLASS",
        "Add this replicated class beside the key-value store. Repeat it for several.",
        names="--object",
    ),
]
Host = Annotated[
    str | None,
    option(
        "ADDR[:PORT]",
        "Advertise this address, so that other machines can join (encrypted; default: -n 1).",
        names="--host",
    ),
]
Http = Annotated[
    str | None,
    option(
        "[ADDR:]PORT",
        "Address for /live, /ready and /metrics, or off (default: 127.0.0.1 with tcp).",
    ),
]
Absent = Annotated[
    list[str] | None, option("NAME", "Bootstrap without this host, which never existed.")
]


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
    transport: str | None = option("KIND", "Transport between nodes: ipc (default) or tcp."),
    host: Host = None,
    listen: Listen = None,
    http: Http = None,
    hosts: Path | None = option(
        "FILE",
        "Bootstrap a cluster of the hosts in this file, unless it exists (env: ZRAFT_HOSTS).",
    ),
    absent: Absent = None,
    dashboard: bool = switch("Also print a link to the web dashboard."),
    foreground: bool = switch("Keep running, and stop the nodes on Ctrl-C.", names="-F"),
    no_restart: bool = switch("Do not restart nodes that crash."),
    ephemeral: bool = switch("Keep the data in a temporary directory, deleted by cluster down."),
    faults: Annotated[
        bool | None,
        typer.Option("--faults/--no-faults", help="Allow or forbid zraft fault (default: allow)."),
    ] = None,
    etcd: Etcd = None,
    etcd_cert: EtcdCert = None,
    etcd_key: EtcdKey = None,
    etcd_ca: EtcdCa = None,
    etcd_insecure: EtcdInsecure = False,
    accept_replay: bool = switch(
        "Let stopped nodes replay their logs with edited code. Past results may change."
    ),
) -> int:
    """Start a cluster and wait until it has a leader. Create the cluster if there is none.

    A cluster that is already running stays as it is. For a stopped one, flags and variables change
    only their settings, and a file replaces all. Each change is printed.
    """
    before = find_cluster(Path(directory or run.directory))
    previous_host = "" if before is None else before.host
    kind = _parse_transport(transport, host)
    address, port, bound = parse_host_flags(host, listen)
    if address != previous_host:
        check_own_name(address, ours=listen is None)
    path = hosts_path(run, hosts)
    check_absent(absent, path)
    hosts_file = None if path is None else read_hosts_file(path)
    settings = cluster_settings(
        run, file, faults, machine, objects or (), data=directory, is_new_code=True
    )
    http = parse_http(http)
    if dashboard:
        http = dashboard_address(run, http)
    spec = UpSpec(
        name=run.cluster,
        nodes=nodes,
        directory=directory,
        transport=kind,
        http=http,
        settings=settings,
        etcd=EtcdFlags(etcd, etcd_cert, etcd_key, etcd_ca, etcd_insecure).overrides(
            {} if settings is None else settings["etcd"],
            {} if before is None else before.settings.get("etcd", {}),
        ),
        ephemeral=ephemeral,
        accept_replay=accept_replay,
        foreground=foreground,
        restart=False if no_restart else None,
        host=address,
        port=port,
        listen=bound,
        timeout_ms=run.timeout_ms(UP_TIMEOUT_MS),
    )
    if (result := _start(run, spec, before, hosts_file, absent or ())) is None:
        text = f'Cluster "{run.cluster}" exists already; this host joins it by itself ('
        joins = text + suggest("host run") + ")"
        run.out.result(ExistsElsewhere(run.cluster), lambda: run.out.line(joins))
        return EXIT_OK
    after = run.cluster_file()  # `host run --host` may have set the address
    has_new_address = after.host != previous_host and (address or after.hosts)
    if has_new_address and hosts_file is None and not after.elsewhere:
        result.join = first_invitation(run) or None
    if not run.out.machine:
        print_changes(run, result.changes)
    if dashboard:
        result.dashboard = page_url(run, "act")
    run.out.result(result, lambda: print_up(run, result))
    if dashboard and not run.out.machine:
        run.out.line(f"See    {result.dashboard}")
    run.out.stdout.flush()
    if hosts_file is not None:
        for line in wait_for_hosts(run, hosts_file, absent or ()):
            run.out.message(line)
    return _wait_in_foreground(run, result)


class ExistsElsewhere(Result, tag="zraft.cluster.up/1"):
    """Another host has bootstrapped the cluster, which this host joins on its own."""

    cluster: str
    created: bool = False
    already_running: bool = True
    changes: tuple[()] = ()


def _parse_transport(text: str | None, host: str | None) -> Literal["ipc", "tcp"] | None:
    match text:
        case "ipc" if host is not None:
            what = "--host and --transport ipc contradict each other"
            raise ControlError(what, why="ipc has no host")
        case None | "ipc" | "tcp":
            return text
        case _:
            raise ControlError(
                f'--transport: no transport "{text}"', why="possible values: ipc, tcp"
            )


def _start(
    run: CommandContext,
    spec: UpSpec,
    before: ClusterFile | None,
    hosts: HostsFile | None,
    absent: Sequence[str],
) -> UpResult | None:
    """Start the cluster. Changes are recorded before nodes start, so a failure names them too."""
    result: UpResult | None
    progress = partial(show_progress, run.out)
    try:
        with run.out.working("starting"):
            if hosts is None:
                result = Cluster.up(spec, run.environ, progress)
            else:
                from zraft.cluster.provision.bootstrap import bootstrap

                result = bootstrap(spec, hosts, absent, run.environ, run.out.warning, progress)
    except ZraftError as error:
        if changes := before and recorded_changes(before, find_cluster(run.directory)):
            changed = f"changed {', '.join(map(str, changes))}"
            error.why = "\n".join(filter(None, [error.why, changed]))
        raise
    except KeyboardInterrupt:
        print_changes(run, recorded_changes(before, find_cluster(run.directory)))
        ways = "continue: " + suggest("cluster up") + "   stop: " + suggest("cluster down")
        run.out.message("\nnodes that have started keep running; " + ways)
        raise
    if result is not None:
        result.warnings += forgotten_tls_warnings(before, run.cluster_file()) if before else []
        result.warnings += own_memory_warnings(run.directory, run.environ)
    return result


def first_invitation(run: CommandContext) -> str:
    """Return a join code that is valid for an hour; empty if the cluster cannot issue one yet."""
    make_file_private(run.out.stdout)
    cluster = Cluster.open(run.cluster, run.environ)
    try:
        return str(invite(cluster, for_ms=INVITATION_MS, uses=0, timeout_ms=INVITE_TIMEOUT_MS))
    except Unavailable as error:
        run.out.message(f"no invitation yet: {error.what}; later: " + suggest("cluster invite"))
        return ""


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
    with closing(ServiceLog(run.directory, quiet=run.out.quiet, copies_supervisor=True)) as log:
        while not wait_for_end(supervisor_pid, POLL_MS):
            log.copy()
        log.copy()
