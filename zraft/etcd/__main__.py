"""`python -m zraft.etcd`: the etcd gateway of one node. The supervisor starts it.

Use `zraft cluster up --etcd`. The gateway ends when its node does. On SIGTERM it drains first.
"""

import argparse
import asyncio
import contextlib
import gc
import os
import signal
import socket
import sys
from pathlib import Path

from zraft.advice import suggest
from zraft.cluster.checks.gateways import check_gateways
from zraft.cluster.connect.supervisors.record import recorded_config
from zraft.errors import EXIT_LOCKED, ConfigError, SupervisorError, ZraftError, say_last_words
from zraft.events.preload import preload_structlog
from zraft.storage.directory import lock
from zraft.system.directories import OpenDirectory
from zraft.system.processes import open_pidfd
from zraft.system.signals import reset_inherited
from zraft.topology.addresses import host_and_port
from zraft.topology.paths import ClusterFile, read_cluster
from zraft.transport.listeners import raise_limit
lazy from zraft.etcd.process import serving  # needs the extra, which is checked first

YOUNG_OBJECTS = 20_000  # before a collection: more than the calls in flight usually hold


def main() -> int:
    """Serve until the node ends; return the exit code."""
    reset_inherited()
    parser = argparse.ArgumentParser(prog="python -m zraft.etcd", description=__doc__)
    parser.add_argument("--dir", type=Path, required=True, help="STATE/CLUSTER/supervisor/etcd-n1")
    parser.add_argument("--node", required=True, help="the node's name")
    node = parser.add_mutually_exclusive_group(required=True)
    node.add_argument("--node-fd", type=int, help="a pidfd of the node")
    node.add_argument("--node-pid", type=int, help="its pid, on a system without pidfds")
    parser.add_argument("--ready-fd", type=int, required=True, help="gets a line when it serves")
    arguments = parser.parse_args()
    if arguments.node_fd is None:
        try:
            arguments.node_fd = open_pidfd(arguments.node_pid)
        except ProcessLookupError:
            return 0
    directory = arguments.dir.parents[1]
    try:
        lock(arguments.dir)
        OpenDirectory(arguments.dir)  # it stays open, for `zraft.topology.holders`
        file = read_cluster(directory)
        if not file.etcd_listen:
            raise ConfigError("this cluster has no etcd API", try_=suggest("cluster up --etcd"))
        check_gateways(file, recorded_config(file))
        raise_limit()
        preload_structlog()
        gc.set_threshold(YOUNG_OBJECTS)
        with _listen(*file.etcd_address(arguments.node)) as listener:
            asyncio.run(_serve(directory, file, listener, arguments))
    except ZraftError as error:
        say_last_words(f"{error}\n")
        return error.exit_code
    return 0


def _listen(host: str, port: int) -> socket.socket:
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    try:
        return socket.create_server((host, port), family=family, dualstack_ipv6=host == "::")
    except (OSError, OverflowError) as error:
        raise SupervisorError(
            f"the etcd API cannot listen on {host_and_port(host, port)}",
            why=str(error),
            try_=(
                f"lsof -i :{port}    shows which process has the port",
                suggest("cluster up --etcd PORT", note="moves the API; its clients must follow"),
            ),
            exit_code=EXIT_LOCKED,
        ) from error


async def _serve(
    directory: Path, file: ClusterFile, listener: socket.socket, arguments: argparse.Namespace
) -> None:
    # Exit at once, as the node did: the clients of unanswered calls see the connection close.
    loop, stop = asyncio.get_running_loop(), asyncio.Event()
    loop.add_reader(arguments.node_fd, os._exit, 0)
    loop.add_signal_handler(signal.SIGTERM, stop.set)
    async with serving(directory, file, arguments.node, listener) as drain:
        with contextlib.suppress(BrokenPipeError):  # the supervisor has gone
            os.write(arguments.ready_fd, b"{}\n")
        os.close(arguments.ready_fd)
        await stop.wait()
        await drain()
        os._exit(0)  # closing the client would wait for a quorum, and delay the node's stop


if __name__ == "__main__":
    sys.exit(main())
