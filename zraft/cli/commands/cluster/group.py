"""The `zraft cluster` command group, and the options and defaults that its commands share."""

from typing import Annotated

from zraft.cli.options import noun
from zraft.cli.parameters import option
from zraft.errors import ControlError
from zraft.transport.deadlines import IdleTimeout
lazy from zraft.cluster.connect.ports import parse_address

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
    str | None, option("ADDR", "Address to bind if --host is behind NAT (0.0.0.0: all interfaces).")
]

UP_TIMEOUT_MS = IdleTimeout(30_000)


def parse_host_flags(host: str | None, listen: str | None) -> tuple[str, int, str | None]:
    """Return the advertised address, its port and the bind address of `--host` and `--listen`."""
    if host is not None:
        return parse_address(host, listen)
    if listen is not None:
        raise ControlError("--listen needs --host", why="other hosts need an address to connect to")
    return "", 0, None
