"""The output of `cluster up`: progress, the summary and the next steps."""

import re
from collections.abc import Sequence
from pathlib import Path

from zraft._version import __version__
from zraft.advice import Text, quoted, suggest
from zraft.cli.options import CommandContext
from zraft.cli.output import Output, join_and, plural
from zraft.topology.addresses import host_and_port
from zraft.topology.paths import ACCESS_FILE_CLUSTER, ClusterFile
lazy from zraft.cluster.checks.gateways import INSECURE, needs_credentials
lazy from zraft.cluster.checks.settings import Difference
lazy from zraft.cluster.connect.supervisors.record import recorded_config
lazy from zraft.cluster.control import UpEvent, UpResult
lazy from zraft.config import BUILT_IN_MACHINE

NODES_PER_LINE = 5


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
            pass  # the result lists all warnings
        case _:
            out.progress("starting")


def print_changes(run: CommandContext, changes: Sequence[Difference]) -> None:
    """Print what `up` has changed in an existing cluster."""
    for change in changes:
        run.out.message(f"changed {change}")
    if any("." in change.key for change in changes) and run.cluster_file().elsewhere:
        run.out.message("Each host has its own settings: repeat this on those that still differ.")


def print_up(run: CommandContext, result: UpResult) -> None:
    """Print what was started, the warnings, and what to do next."""
    out, file = run.out, run.cluster_file()
    count = plural(len(result.pids), "node")
    if result.already_running:
        out.line(
            f'Cluster "{result.name}" is already running: {count}, leader {result.leader}'
            f" (term {result.term})"
        )
    else:
        is_joinable = bool(file.hosts or result.join)
        verb = "Created" if result.created else "Started"
        layout = _layout(result, file, is_joinable=is_joinable)
        out.paragraph(f'{verb} cluster "{result.name}" ({count}{layout})')
        _print_started(out, result, is_joinable=is_joinable)
    if result.upgraded_from:
        out.line(
            f"  {out.paint('✓', 'green')} supervisor upgraded from {result.upgraded_from} to"
            f" {__version__}; running nodes follow when you restart them"
        )
    print_etcd_api(run, file, has_auth=False if result.created else None)
    if result.left_paused:
        resume = suggest("node resume", *result.left_paused)
        out.line(f"  {' '.join(result.left_paused)} still paused; continue: " + resume)
    for warning in result.warnings:
        out.message(out.paint_err(f"warning: {warning}", "yellow"))
    if result.join:
        _print_invitation(run, result, result.join)
    else:
        _print_next(run, result, file)


def print_etcd_api(
    run: CommandContext, file: ClusterFile, *, has_auth: bool | None = False
) -> None:
    """Print the line on this host's etcd API, if it serves one. `has_auth` None: unknown."""
    if file.etcd_listen and file.members:
        text = _etcd_text(file, has_auth=has_auth)
        run.out.line(f"  {run.out.paint('✓', 'green')} " + text)


def _etcd_text(file: ClusterFile, *, has_auth: bool | None = False) -> Text:
    """Return where this host serves the etcd API, and who can use it."""
    first, *others = sorted(file.etcd_address(member.name) for member in file.members)
    where = host_and_port(*first) + (f"-{others[-1][1]}" if others else "")
    settings = recorded_config(file).etcd
    who: Text = "only this user and root can read and write there"
    if has_auth:
        who = "authentication is enabled, so each user has the rights of its roles"
    elif settings.insecure:
        who = INSECURE
    elif needs_credentials(file, settings):
        reach = "this machine" if file.etcd_is_local else "other machines"
        who = f"{reach} can connect, with credentials: " + suggest("key add NAME --etcd-password")
        if file.transport == "ipc":
            who += "; if the cluster never had one, every certificate of the CA has all rights"
    if has_auth is None and (file.transport == "ipc" or not needs_credentials(file, settings)):
        who += ", unless authentication is enabled"
    return f"etcd API at {where}{' (TLS)' if settings.cert else ''}; " + who


def _layout(result: UpResult, file: ClusterFile, *, is_joinable: bool) -> str:
    """Return what follows the number of nodes: their hosts, or their transport and timing."""
    hosts = sorted({*file.hosts.values()})
    if len(hosts) > 1:
        return f" on {join_and(hosts)}, encrypted"
    if is_joinable:
        last = max(file.address(member.name).port("bulk") for member in file.members)
        return f" on {file.host}, encrypted, tcp {file.base_port}–{last}"
    timing = file.settings.get("timing", {})
    if not {"election_min_ms", "election_max_ms", "heartbeat_ms"} <= timing.keys():
        return f", {result.transport}"
    election = f"{timing['election_min_ms']}–{timing['election_max_ms']}ms"
    return f", {result.transport}, election {election}, heartbeat {timing['heartbeat_ms']}ms"


def _print_started(out: Output, result: UpResult, *, is_joinable: bool) -> None:
    """Print the nodes that were started, and the leader."""
    tick = out.paint("✓", "green")
    started = [f"{tick} {name} pid {result.pids.get(name)}" for name in result.started]
    elected = ""
    if result.elected_ms is not None and result.elected_ms <= result.elapsed_ms:
        elected = f" ({result.elected_ms}ms)"  # a longer election began before this command
    leader = f"{tick} leader {result.leader} elected in term {result.term}{elected}"
    if result.leader not in result.started:  # it was running before this command
        leader = f"{tick} leader {result.leader} (term {result.term})"
    if len(started) == 1 and is_joinable:
        out.line(f"  {started[0]}   {leader}")
    else:
        for first in range(0, len(started), NODES_PER_LINE):
            out.paragraph("  " + "  ".join(started[first : first + NODES_PER_LINE]))
        out.line(f"  {leader}   {result.elapsed_ms / 1000:.1f}s")


def _print_invitation(run: CommandContext, result: UpResult, invitation: str) -> None:
    """Print the join command, and how many hosts the cluster needs to tolerate a failure."""
    names = [*result.pids]
    if len(names) == 1:
        run.out.line("One node survives no failure. On two more machines, within the hour:")
    else:
        spare = {2: "one", 3: "two"}.get(len(names), str(len(names) - 1))
        run.out.line(
            f"{' '.join(names)} now listen on {run.cluster_file().host}, encrypted"
            f" · all on one machine: join others, then remove {spare}"
        )
    run.out.line(f"  {join_command(run, invitation)}")


def join_command(run: CommandContext, code: str) -> str:
    """Return the command for another machine. `echo` is built in, so `ps` shows no code."""
    cluster = "" if run.cluster == ACCESS_FILE_CLUSTER else None
    return run.out.render(f"echo {quoted(code)} | " + suggest("cluster join -", cluster=cluster))


def _print_next(run: CommandContext, result: UpResult, file: ClusterFile) -> None:
    out = run.out
    out.paragraph(
        f"Data   {home_short(result.directory)}      Logs   " + suggest("logs tail -f"), indent=7
    )
    if result.upgraded_from and result.already_running:
        restart = suggest("cluster restart --rolling")
        when = f"once every host, and any backup follow, has {__version__}: "
        out.paragraph("Next   " + when + restart, indent=7)
        return
    machine = file.settings.get("machine", {})
    has_store = machine.get("name", BUILT_IN_MACHINE) == BUILT_IN_MACHINE
    first = suggest("kv put hello world") + "   ·   " if has_store else ""
    if classes := re.findall(r":([\w.]+)", str(machine.get("objects", ""))):
        deploy = suggest("cluster deploy")
        out.line(f"Class  {', '.join(classes)}      After an edit   " + deploy)
        first = suggest("call", classes[0]) + "   ·   "
    # A cluster on several hosts is probably in use, and no place for experiments.
    tries = "" if file.elsewhere else first + suggest("node kill leader --wait") + "   ·   "
    out.paragraph("Next   " + tries + suggest("cluster status"), indent=7)


def home_short(path: str) -> str:
    """Return a path with the home directory abbreviated to `~`."""
    home = str(Path.home())
    return "~" + path[len(home) :] if path.startswith(home + "/") else path
