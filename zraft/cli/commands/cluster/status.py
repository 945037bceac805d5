"""`zraft cluster status`, and the short status that `zraft` alone prints."""

import sys
from collections.abc import Mapping

from zraft import clock
from zraft.advice import suggest
from zraft.cli.commands.cluster.group import app
from zraft.cli.errors import EXIT_DEGRADED, EXIT_NO_QUORUM, EXIT_OK
from zraft.cli.options import CommandContext, command
from zraft.cli.output import Output
from zraft.cli.parameters import switch
from zraft.errors import NotRunning, ZraftError
from zraft.protocol.results import Result
lazy from zraft.cli.shared.status import headline, observe, print_status
lazy from zraft.cluster.connect.supervisors.leftovers import (
    find_predecessors,
    find_strays,
    strays_error,
)
lazy from zraft.cluster.control import Cluster
lazy from zraft.cluster.health.memory import more_memory_advice
lazy from zraft.topology.copies import why_stopped

WATCH_MS = 1_000


class EtcdUrls(Result, tag="zraft.cluster.etcd-urls/1", kw_only=True):
    """Where the cluster serves the etcd API."""

    etcd_urls: list[str]


def short_status(name: str, environ: Mapping[str, str]) -> str:
    """Return a few lines about a cluster, for `zraft` without arguments. Never fails."""
    out = Output(stdout=sys.stdout, stderr=sys.stderr, environ=environ)
    try:
        found = observe(cluster := Cluster.open(name, environ), timeout_ms=300)
    except ZraftError as error:
        return f"cluster {name}: {error.what}\n\n"
    if found.status == "stopped":
        start = cluster.advisor.render(suggest("cluster up"))
        return f"{headline(found, out)} (start it: {start})\n\n"
    nodes = "  ".join(f"{node.name} {node.role or node.state}" for node in found.nodes)
    return f"{headline(found, out)}\n{nodes}\n\n"


@command(
    app,
    "cluster status",
    examples=[
        "zraft cluster status",
        "zraft cluster status --field leader",
        "zraft cluster status --etcd-urls",
        "zraft cluster status --json | jq '.nodes[] | select(.up|not).name'",
        "zraft cluster status --exit-code -q || echo degraded",
    ],
)
def status(
    run: CommandContext,
    exit_code: bool = switch("Exit 10 if the cluster is degraded, 11 if it has no quorum."),
    watch: bool = switch("Repeat every second."),
    etcd_urls: bool = switch("Print only the etcd API's URLs, with commas."),
) -> int:
    """Show the state of every node, and the cluster's problems."""
    report_strays(run)
    cluster = Cluster.open(run.cluster, run.environ)
    if etcd_urls:
        return _print_etcd_urls(run, cluster.file.etcd_urls)
    while True:
        found = observe(cluster, run.timeout_ms(1_000))
        if watch and not run.out.machine and run.out.color:
            run.out.stdout.write("\x1b[H\x1b[2J")
        run.out.result(found, lambda: print_status(found, run.out))  # noqa: B023
        if not watch:
            break
        run.out.stdout.flush()
        clock.pause(WATCH_MS)
        cluster.reload()
    if found.status == "stopped":
        lacks_memory = any(one.last_exit and one.last_exit.out_of_memory for one in found.nodes)
        raise NotRunning(
            f'cluster "{run.cluster}" is stopped',
            why=why_stopped(cluster.file),
            try_=more_memory_advice() if lacks_memory else suggest("cluster up"),
        )
    if exit_code:
        return {"degraded": EXIT_DEGRADED, "no_quorum": EXIT_NO_QUORUM}.get(found.status, 0)
    return EXIT_OK


def report_strays(run: CommandContext) -> None:
    """Name the processes whose directory has left this path. They would answer in its name."""
    if strays := find_strays(run.directory):
        error = strays_error(run.directory, strays)
        raise NotRunning(error.what, why=error.why, try_=error.advice)
    if pids := " ".join(str(one.pid) for one in find_predecessors(run.directory)):
        run.out.warning(
            f"processes {pids} are left over from a deleted directory at this path. To"
            " end them, stop this host's nodes: " + suggest("cluster down --here")
        )


def _print_etcd_urls(run: CommandContext, urls: list[str]) -> int:
    if not urls:
        raise NotRunning(
            f'cluster "{run.cluster}" does not serve the etcd API',
            try_=suggest("cluster up --etcd"),
        )
    run.out.result(EtcdUrls(etcd_urls=urls), lambda: run.out.line(",".join(urls)))
    return EXIT_OK
