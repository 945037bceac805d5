"""`zraft cluster`: start, inspect, wait for and stop whole clusters.

`zraft.cluster.control` does the work. This module reads flags, asks before it deletes anything, and
says what happened and what to do next.
"""

from __future__ import annotations

import sys
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from zraft import clock
from zraft.cli.confirm import confirm
from zraft.cli.durations import format_ms
from zraft.cli.errors import EXIT_DEGRADED, EXIT_NO_QUORUM, EXIT_OK
from zraft.cli.options import Run, command, noun
from zraft.cli.output import Cell, Output, join_and, plural
from zraft.errors import ControlError, NotRunning
from zraft.inputs.text import quoted
from zraft.transport.deadlines import IdleTimeout

if TYPE_CHECKING:
    from zraft.cluster.control import Cluster, UpEvent, UpResult
    from zraft.topology.paths import ClusterFile

app = noun(
    "cluster",
    "Start, inspect and stop clusters. Each node is a process of its own.",
    [
        "zraft cluster up -n 5",
        "zraft cluster status",
        "zraft cluster wait --for leader --timeout 5s && echo ok",
    ],
)

Listen = Annotated[
    str | None,
    typer.Option(
        "--listen",
        metavar="ADDR",
        help="Listen there, if NAT passes on what comes to --host (0.0.0.0: everywhere).",
    ),
]

UP_TIMEOUT_MS = IdleTimeout(30_000)
INVITE_TIMEOUT_MS = 10_000
WATCH_MS = 1_000


def observe(cluster: Cluster, timeout_ms: int = 1_000) -> dict[str, Any]:
    """Ask every node of a cluster and return the status document."""
    from zraft.cli.render.status import status_document
    from zraft.cluster.control import leadership

    statuses, rows = cluster.overview(timeout_ms=timeout_ms)
    voters = {name for status in statuses.values() if status for name in status.voters}
    if voters - {*statuses} and not cluster.file.members:  # some joined a moment ago
        cluster.refresh(now=True)
        statuses, rows = cluster.overview(timeout_ms=timeout_ms)
    if cluster.file.elsewhere:  # the same order on every host
        statuses = {name: statuses[name] for name in sorted(statuses, key=lambda n: (len(n), n))}
    found = leadership(statuses)
    return status_document(
        cluster.name,
        statuses,
        rows,
        followed=(found.leader, found.term) if found else None,
        mono_ns=clock.monotonic_ns(),
        wall_ms=clock.wall_time_ns() // 1_000_000,
        hosts=cluster.file.hosts,
    )


def short_status(name: str, environ: Mapping[str, str]) -> str:
    """Return a few lines about a cluster, for `zraft` without arguments. Never fails."""
    from zraft.cli.render.status import headline
    from zraft.cluster.control import Cluster
    from zraft.errors import ZraftError

    out = Output(stdout=sys.stdout, stderr=sys.stderr, environ=environ)
    try:
        document = observe(Cluster.open(name, environ), timeout_ms=300)
    except ZraftError as error:
        return f"cluster {name}: {error.what}\n\n"
    if document["status"] == "stopped":
        return f"{headline(document, out)} (start it: zraft cluster up)\n\n"
    nodes = "  ".join(
        f"{node['name']} {node['role'] or node['state']}" for node in document["nodes"]
    )
    return f"{headline(document, out)}\n{nodes}\n\n"


# ------------------------------------------------------------------------------------------ up


@command(
    app,
    "cluster up",
    examples=[
        "zraft cluster up -n 5",
        "zraft cluster up -C exp1 -n 3 --ephemeral",
        "zraft cluster up -n 5 --dashboard",
        "zraft cluster up --config configs/classroom.toml",
        "zraft cluster up --host 10.0.0.1",
        "zraft cluster up -C bank -n 3 --state-machine examples.bank:Bank",
    ],
)
def up(
    run: Run,
    nodes: Annotated[
        int | None, typer.Option("--nodes", "-n", metavar="N", help="Number of nodes (default: 5).")
    ] = None,
    directory: Annotated[
        str | None,
        typer.Option("--dir", metavar="DIR", help="Keep the cluster's data in this directory."),
    ] = None,
    file: Annotated[
        Path | None,
        typer.Option("--config", metavar="FILE", help="Read settings from this TOML file."),
    ] = None,
    machine: Annotated[
        str | None,
        typer.Option(
            "--state-machine",
            metavar="MODULE:CLASS",
            help="Replicate this state machine instead of the key-value store.",
        ),
    ] = None,
    transport: Annotated[
        str | None,
        typer.Option(
            "--transport",
            metavar="KIND",
            help="How nodes talk to each other: ipc (default) or tcp.",
        ),
    ] = None,
    host: Annotated[
        str | None,
        typer.Option(
            "--host",
            metavar="ADDR[:PORT]",
            help="Let other machines join: they reach this one at ADDR, encrypted (default: -n 1).",
        ),
    ] = None,
    listen: Listen = None,
    http: Annotated[
        str | None,
        typer.Option(
            "--http",
            metavar="[ADDR:]PORT",
            help="Serve /live, /ready and /metrics there, or off (default: on 127.0.0.1 with tcp).",
        ),
    ] = None,
    hosts: Annotated[
        Path | None,
        typer.Option(
            "--hosts",
            metavar="FILE",
            help="Begin a cluster of the hosts in this file, once (env: ZRAFT_HOSTS).",
        ),
    ] = None,
    absent: Annotated[
        list[str] | None,
        typer.Option("--absent", metavar="NAME", help="A host of that file that never existed."),
    ] = None,
    dashboard: Annotated[
        bool, typer.Option("--dashboard", help="Also print a link: the cluster in your browser.")
    ] = False,
    foreground: Annotated[
        bool, typer.Option("--foreground", "-F", help="Keep running, and stop the nodes on Ctrl-C.")
    ] = False,
    no_restart: Annotated[
        bool, typer.Option("--no-restart", help="Do not restart nodes that crash.")
    ] = False,
    ephemeral: Annotated[
        bool,
        typer.Option(
            "--ephemeral", help="Keep the data in a temporary directory, deleted by cluster down."
        ),
    ] = False,
    faults: Annotated[
        bool | None,
        typer.Option("--faults/--no-faults", help="Allow or forbid zraft fault (default: allow)."),
    ] = None,
) -> int:
    """Start a cluster and wait until it has a leader. Create the cluster if there is none.

    A cluster that is already running stays as it is.
    """
    from zraft.cli.commands.cluster.hosts import gather, hosts_path, place_of_birth
    from zraft.cli.commands.config import cluster_settings
    from zraft.cluster.control import Cluster, UpSpec
    from zraft.cluster.provision.hosts_file import read_hosts_file
    from zraft.cluster.provision.ports import check_own_name, parse_address, parse_http

    if host is not None and transport == "ipc":
        raise ControlError(
            "--host and --transport ipc contradict each other", why="ipc has no host"
        )
    if listen is not None and host is None:
        raise ControlError("--listen needs --host", why="others have to know where to connect")
    address, port, bound = ("", 0, None) if host is None else parse_address(host, listen)
    before = _recorded_host(run)
    if address != before:
        check_own_name(address, ours=listen is None)
    path = hosts_path(run, hosts)
    known_hosts = None if path is None else read_hosts_file(path)
    if known_hosts is not None:
        place = place_of_birth(run, known_hosts, address, absent or ())
        if place is None:
            return _exists_elsewhere(run)
        address, port = place
    if transport not in {None, "ipc", "tcp"}:
        raise ControlError(
            f'--transport: no transport "{transport}"', why="possible values: ipc, tcp"
        )
    http = parse_http(http)
    if dashboard:
        from zraft.cli.commands.dashboard import page_url, place_to_serve

        http = place_to_serve(run, http)
    spec = UpSpec(
        name=run.cluster,
        nodes=nodes,
        directory=directory,
        transport=None if transport is None else "tcp" if transport == "tcp" else "ipc",
        settings=cluster_settings(run, file, faults, machine),
        ephemeral=ephemeral,
        foreground=foreground,
        restart=False if no_restart else None,
        host=address,
        port=port,
        listen=bound,
        http=http,
        timeout_ms=run.timeout_ms(UP_TIMEOUT_MS),
    )
    try:
        with run.out.working("starting"):
            result = Cluster.up(spec, run.environ, lambda event: show_progress(run.out, event))
    except KeyboardInterrupt:
        run.out.message(
            f"\nnodes that have started keep running; continue: zraft cluster up{run.suffix}"
            f"   stop: zraft cluster down{run.suffix}"
        )
        raise
    made = run.cluster_file()  # `host run --host` may have said where this host is
    moved = made.host != before and (address != "" or bool(made.hosts))
    alone = moved and not made.elsewhere and known_hosts is None
    invitation = _first_invitation(run) if alone else ""
    document = _up_document(result) | {
        "host": made.host or None,
        "http": made.http_address or None,
        "join": invitation or None,
    }
    if dashboard:
        document["dashboard"] = page_url(run, "act")
    run.out.result(document, lambda: _print_up(run, result, invitation))
    if dashboard and not run.out.machine:
        run.out.line(f"See    {document['dashboard']}")
    run.out.stdout.flush()
    if known_hosts is not None:
        for line in gather(run, known_hosts, absent or ()):
            run.out.message(line)
    if result.foreground is None:
        return EXIT_OK
    run.out.message(
        f"Running in the foreground as pid {result.foreground.pid}; press Ctrl-C to stop"
    )
    code = result.foreground.wait()
    run.out.message(f"Stopped. Start it again: zraft cluster up{run.suffix}")
    return code


def _exists_elsewhere(run: Run) -> int:
    """Say that there is nothing to do: this host joins by itself."""
    document = {
        "schema": "zraft.cluster.up/1",
        "ok": True,
        "cluster": run.cluster,
        "created": False,
        "already_running": True,
    }
    text = f'Cluster "{run.cluster}" exists already; this host joins it by itself (zraft host run)'
    run.out.result(document, lambda: run.out.line(text))
    return EXIT_OK


def _recorded_host(run: Run) -> str:
    """Return where an existing cluster listens for others; empty if it does not, or is new."""
    try:
        return run.cluster_file().host
    except NotRunning:
        return ""


def _first_invitation(run: Run) -> str:
    """Return a code with which other machines can join within the hour; empty if there is none."""
    from zraft.cluster.control import Cluster
    from zraft.cluster.provision.join import INVITATION_MS, invite
    from zraft.errors import Unavailable

    cluster = Cluster.open(run.cluster, run.environ)
    try:
        return str(invite(cluster, for_ms=INVITATION_MS, uses=0, timeout_ms=INVITE_TIMEOUT_MS))
    except Unavailable as error:
        run.out.message(f"no invitation yet: {error.what}; later: zraft cluster invite{run.suffix}")
        return ""


def show_progress(out: Output, event: UpEvent) -> None:
    """Show a step of `up` on the terminal."""
    match event.kind:
        case "failed":
            out.message(out.paint_err(f"  ✗ {event.name} {event.message}", "red"))
        case "recovering":
            out.progress(f"{event.name} is {event.message}")
        case "ready":
            out.progress("waiting for a leader")
        case "warning":
            pass  # in the result, with all others
        case _:
            out.progress("starting")


def _up_document(result: UpResult) -> dict[str, Any]:
    return {
        "schema": "zraft.cluster.up/1",
        "ok": True,
        "cluster": result.name,
        "dir": result.directory,
        "transport": result.transport,
        "created": result.created,
        "already_running": result.already_running,
        "started": result.started,
        "left_paused": result.left_paused,
        "leader": result.leader,
        "term": result.term,
        "elected_ms": result.elected_ms,
        "elapsed_ms": result.elapsed_ms,
        "nodes": [{"name": name, "pid": pid} for name, pid in result.pids.items()],
        "warnings": result.warnings,
    }


def _print_up(run: Run, result: UpResult, invitation: str) -> None:
    from zraft.topology.paths import read_cluster

    out = run.out
    file = run.cluster_file()
    count = plural(len(result.pids), "node")
    tick = out.paint("✓", "green")
    if result.already_running:
        out.line(
            f'Cluster "{result.name}" is already running: {count}, leader {result.leader}'
            f" (term {result.term})"
        )
    else:
        settings = file.settings.get("timing", {})
        timing = ""
        if {"election_min_ms", "election_max_ms", "heartbeat_ms"} <= settings.keys():
            election = f"{settings['election_min_ms']}–{settings['election_max_ms']}ms"
            timing = f", election {election}, heartbeat {settings['heartbeat_ms']}ms"
        place = f"{count}, {result.transport}{timing}"
        others_may_join = bool(file.hosts or invitation)
        hosts = sorted({*read_cluster(run.directory).hosts.values()})
        if len(hosts) > 1:
            place = f"{count} on {join_and(hosts)}, encrypted"
        elif others_may_join:
            last = max(file.address(member.name).port("bulk") for member in file.members)
            place = f"{count} on {file.host}, encrypted, tcp {file.base_port}–{last}"
        verb = "Created" if result.created else "Started"
        out.line(f'{verb} cluster "{result.name}" ({place})')
        started = [f"{tick} {name} pid {result.pids.get(name)}" for name in result.started]
        elected = ""
        if result.elected_ms is not None and result.elected_ms <= result.elapsed_ms:
            elected = f" ({result.elected_ms}ms)"  # a longer one began before this command
        leader = f"{tick} leader {result.leader} elected in term {result.term}{elected}"
        if result.leader not in result.started:  # it was there before this command
            leader = f"{tick} leader {result.leader} (term {result.term})"
        if len(started) == 1 and others_may_join:
            out.line(f"  {started[0]}   {leader}")
        else:
            for first in range(0, len(started), 5):
                out.line("  " + "  ".join(started[first : first + 5]))
            out.line(f"  {leader}   {result.elapsed_ms / 1000:.1f}s")
    if result.left_paused:
        paused = " ".join(result.left_paused)
        out.line(f"  {paused} still paused; continue: zraft node resume {paused}{run.suffix}")
    for warning in result.warnings:
        out.message(out.paint_err(f"warning: {warning}", "yellow"))
    if invitation:
        _print_invitation(run, result, invitation)
    else:
        _print_next(run, result, file)


def _print_invitation(run: Run, result: UpResult, invitation: str) -> None:
    """Say how this cluster comes to survive a failure."""
    names = [*result.pids]
    if len(names) == 1:
        run.out.line("One node survives no failure. On two more machines, within the hour:")
    else:
        spare = {2: "one", 3: "two"}.get(len(names), str(len(names) - 1))
        run.out.line(
            f"{' '.join(names)} now listen on {run.cluster_file().host}, encrypted"
            f" · all on one machine: join others, then remove {spare}"
        )
    run.out.line(f"  zraft cluster join {quoted(invitation)}")


def _print_next(run: Run, result: UpResult, file: ClusterFile) -> None:
    from zraft.config import BUILT_IN_MACHINE

    out, s = run.out, run.suffix
    out.line(f"Data   {_home_short(result.directory)}      Logs   zraft logs tail -f{s}")
    machine = file.settings.get("machine", {}).get("name", BUILT_IN_MACHINE)
    first = f"zraft kv put hello world{s}   ·   " if machine == BUILT_IN_MACHINE else ""
    out.line(f"Next   {first}zraft node kill leader --wait{s}   ·   zraft cluster status{s}")


def _home_short(path: str) -> str:
    home = str(Path.home())
    return "~" + path[len(home) :] if path.startswith(home + "/") else path


# -------------------------------------------------------------------------------------- status


@command(
    app,
    "cluster status",
    examples=[
        "zraft cluster status",
        "zraft cluster status --field leader",
        "zraft cluster status --json | jq '.nodes[] | select(.up|not).name'",
        "zraft cluster status --exit-code -q || echo degraded",
    ],
)
def status(
    run: Run,
    exit_code: Annotated[
        bool,
        typer.Option(
            "--exit-code", help="Exit 10 if the cluster is degraded, 11 if it has no quorum."
        ),
    ] = False,
    watch: Annotated[bool, typer.Option("--watch", help="Repeat every second.")] = False,
) -> int:
    """Show the state of every node, and where nodes disagree."""
    from zraft.cli.render.status import print_status
    from zraft.cluster.control import Cluster

    cluster = Cluster.open(run.cluster, run.environ)
    while True:
        document = observe(cluster, run.timeout_ms(1_000))
        if watch and not run.out.machine and run.out.color:
            run.out.stdout.write("\x1b[H\x1b[2J")
        run.out.result(document, lambda: print_status(document, run.out))  # noqa: B023
        if not watch:
            break
        run.out.stdout.flush()
        clock.pause(WATCH_MS)
        cluster.reload()
    if document["status"] == "stopped":
        raise NotRunning(
            f'cluster "{run.cluster}" is stopped',
            why="none of its nodes is running; its data is still there",
            try_=f"zraft cluster up{run.suffix}",
        )
    if exit_code:
        return {"degraded": EXIT_DEGRADED, "no_quorum": EXIT_NO_QUORUM}.get(document["status"], 0)
    return EXIT_OK


# ---------------------------------------------------------------------------------------- list


@command(app, "cluster list", examples=["zraft cluster list", "zraft cluster list --json"])
def list_(run: Run) -> int:
    """List your clusters."""
    from zraft.cluster.control import Cluster, leadership, list_clusters

    clusters: list[dict[str, Any]] = []
    for summary in list_clusters(run.environ):
        found = None
        if summary.up:
            cluster = Cluster.open(summary.name, run.environ)
            statuses = cluster.statuses(timeout_ms=500)
            found = leadership(statuses)
            answering = [statuses.get(node.name) is not None for node in cluster.file.elsewhere]
            summary = summary.with_other_hosts(answering)
        clusters.append(
            {
                "name": summary.name,
                "nodes": summary.nodes,
                "leader": found.leader if found else None,
                "term": found.term if found else None,
                "up": summary.up,
                "state": summary.state,
                "dir": summary.directory,
                "error": summary.error,
            }
        )

    def human() -> None:
        if not clusters:
            run.out.message("no clusters yet; create one: zraft cluster up -n 5")
            return
        rows: list[list[Cell]] = [
            [
                entry["name"],
                str(entry["nodes"]),
                entry["leader"] or "–",
                str(entry["term"] or "–"),
                "–" if entry["state"] == "elsewhere" else f"{entry['up']}/{entry['nodes']}",
                entry["state"] + (f": {entry['error']}" if entry["error"] else ""),
                _home_short(entry["dir"]),
            ]
            for entry in clusters
        ]
        run.out.table(("CLUSTER", "NODES", "LEADER", "TERM", "UP", "STATE", "DIR"), rows)

    run.out.result({"schema": "zraft.cluster.list/1", "ok": True, "clusters": clusters}, human)
    return EXIT_OK


# ---------------------------------------------------------------------------------------- wait


@command(
    app,
    "cluster wait",
    examples=[
        "zraft cluster wait --for leader --for converged --timeout 5s && echo ok",
        "zraft cluster wait --for up=5 --for voters=5",
        "zraft cluster wait --for learner-caught-up=n6",
    ],
)
def wait(
    run: Run,
    conditions: Annotated[
        list[str] | None,
        typer.Option(
            "--for",
            metavar="CONDITION",
            help="leader, converged, up=5, voters=5 … You can repeat this option.",
        ),
    ] = None,
) -> int:
    """Wait until all conditions hold at the same time. Exit 6 if the time runs out."""
    from zraft.cluster.control import Cluster, check_conditions

    wanted = conditions or ["leader"]
    cluster = Cluster.open(run.cluster, run.environ)
    check_conditions(wanted, len(cluster.file.names))
    with run.out.working(f"waiting for {', '.join(wanted)}"):
        result = cluster.wait_for(wanted, timeout_ms=run.timeout_ms(UP_TIMEOUT_MS))
    document = {
        "schema": "zraft.cluster.wait/1",
        "ok": True,
        "conditions": wanted,
        "leader": result.leader,
        "term": result.term,
        "elapsed_ms": result.elapsed_ms,
    }
    leader = f"leader {result.leader} (term {result.term})" if result.leader else "no leader"
    told = f"{', '.join(wanted)} after {format_ms(result.elapsed_ms)}: {leader}"
    run.out.result(document, lambda: run.out.message(told))
    return EXIT_OK


# --------------------------------------------------------------------------------------- down


@command(
    app,
    "cluster down",
    examples=["zraft cluster down", "zraft cluster down --purge --yes"],
)
def down(
    run: Run,
    now: Annotated[
        bool, typer.Option("--now", help="Kill the nodes instead of stopping them gracefully.")
    ] = False,
    purge: Annotated[bool, typer.Option("--purge", help="Delete the cluster's data, too.")] = False,
    here: Annotated[
        bool, typer.Option("--here", help="Stop only the nodes of this machine.")
    ] = False,
    yes: Annotated[bool, typer.Option("--yes", help="Delete without asking.")] = False,
) -> int:
    """Stop all nodes, on all hosts. Keep the data, unless you pass --purge."""
    from zraft.cluster.control import Cluster
    from zraft.cluster.provision.service import is_stop_after_reload
    from zraft.transport.control import error_of

    cluster = Cluster.open(run.cluster, run.environ)
    if here and not purge and is_stop_after_reload(cluster.directory, run.environ):
        run.out.message("systemd is replacing the supervisor; the nodes keep running")
        return EXIT_OK
    if purge and not yes:
        hosts = sorted({*cluster.file.hosts.values()})
        where = (
            f"on {join_and(hosts)}" if len(hosts) > 1 and not here else f"in {cluster.directory}"
        )
        what = f'Delete all data of cluster "{cluster.name}" {where}'
        confirm(run, what, flag="--yes", again="zraft cluster down --purge")
    with run.out.working("stopping"):
        timeout_ms = run.timeout_ms(UP_TIMEOUT_MS)
        result = cluster.down(now=now, purge=purge, here=here, timeout_ms=timeout_ms)
    document = {
        "schema": "zraft.cluster.down/1",
        "ok": not result.foreign and not result.failures,
        "cluster": result.name,
        "dir": result.directory,
        "was_running": result.was_running,
        "stopped": result.stopped,
        "killed": result.killed,
        "foreign": result.foreign,
        "purged": result.purged,
        "failures": {host: failure.message for host, failure in result.failures.items()},
        "elapsed_ms": result.elapsed_ms,
    }

    def human() -> None:
        if result.was_running:
            killed = f" (killed: {' '.join(result.killed)})" if result.killed else ""
            names = " ".join([*result.stopped, *result.killed]) or "the supervisor"
            run.out.line(f"Stopped {names}{killed} in {format_ms(result.elapsed_ms)}")
        elif not result.failures:  # else nodes may well run on the hosts that failed
            run.out.line(f'Cluster "{result.name}" was not running')
        for name in result.foreign:
            run.out.message(f"warning: another program uses the directory of {name}; left it alone")
        if result.purged:
            run.out.line(f"Data   deleted: {_home_short(result.directory)}")
        elif result.was_running or not result.failures:
            s = run.suffix
            run.out.line(
                f"Data   kept in {_home_short(result.directory)}"
                f"      start again: zraft cluster up{s}   delete: zraft cluster down --purge{s}"
            )

    run.out.result(document, human)
    if result.failures:
        raise error_of(next(iter(result.failures.values())))
    return EXIT_OK
