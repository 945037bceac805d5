"""The `zraft cluster` command group, and the options and defaults that its commands share."""

from __future__ import annotations

from contextlib import closing
from typing import Annotated

import typer

from zraft.cli.options import CommandContext, noun
from zraft.errors import ControlError
from zraft.transport.deadlines import IdleTimeout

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
        help="Address to bind if --host is behind NAT (0.0.0.0: all interfaces).",
    ),
]

UP_TIMEOUT_MS = IdleTimeout(30_000)


def parse_host_flags(host: str | None, listen: str | None) -> tuple[str, int, str | None]:
    """Return the advertised address, its port and the bind address of `--host` and `--listen`."""
    from zraft.cluster.connect.ports import parse_address

    if host is not None:
        return parse_address(host, listen)
    if listen is not None:
        raise ControlError("--listen needs --host", why="other hosts need an address to connect to")
    return "", 0, None


def own_memory_warnings(run: CommandContext) -> list[str]:
    """Return the warnings about the memory of this host's nodes. No other host is waited for."""
    from zraft.cluster.connect.supervisors.record import rows_without_supervisor
    from zraft.cluster.connect.view import ClusterView
    from zraft.cluster.health.memory import memory_warnings
    from zraft.protocol.node import GetStatus, NodeStatus

    with closing(ClusterView(run.directory, run.cluster_file(), run.environ)) as view:
        rows = rows_without_supervisor(view.directory, view.file)
        running = [name for name, row in rows.items() if row.state == "running"]
        answers = view.ask_all(running, GetStatus()).items()
    return memory_warnings(
        {name: one for name, one in answers if isinstance(one, NodeStatus)}, rows
    )
