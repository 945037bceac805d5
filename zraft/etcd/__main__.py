"""`python -m zraft.etcd --dir STATE/<cluster> --node n1 --port 2379`: one gateway.

It writes its URL to stdout when it serves, and ends on SIGTERM or Ctrl-C.
"""

from __future__ import annotations

import argparse
import asyncio
import signal
import socket
import sys
from pathlib import Path

from zraft.etcd.limits import Limits
from zraft.etcd.process import serving
from zraft.topology.addresses import host_and_port


async def _serve(directory: Path, node: str, listener: socket.socket) -> None:
    stopped = asyncio.Event()
    for number in (signal.SIGTERM, signal.SIGINT):
        asyncio.get_running_loop().add_signal_handler(number, stopped.set)
    async with serving(directory, node, listener, Limits()):
        sys.stdout.write(f"http://{host_and_port(*listener.getsockname()[:2])}\n")
        sys.stdout.flush()
        await stopped.wait()


def main() -> None:
    """Serve until a signal comes."""
    parser = argparse.ArgumentParser(prog="python -m zraft.etcd", description=__doc__)
    parser.add_argument("--dir", type=Path, required=True)
    parser.add_argument("--node", required=True)
    parser.add_argument("--port", type=int, default=0)
    arguments = parser.parse_args()
    with socket.create_server(("127.0.0.1", arguments.port)) as listener:
        asyncio.run(_serve(arguments.dir, arguments.node, listener))


if __name__ == "__main__":
    main()
