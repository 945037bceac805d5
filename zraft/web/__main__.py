"""The HTTP server's entry point: `python -m zraft.web --dir DIR --listen 127.0.0.1:21099`.

    --dir DIR            the cluster's directory
    --link PATH          its entry in STATE, which names it; by default DIR
    --listen HOST:PORT   where to listen; port 0 takes a free one
    --parent PID         end with this process, which must be the parent

It writes its address to stdout once it serves. It has no state, so SIGTERM and Ctrl-C end it
immediately.
"""

import argparse
import os
import socket
import sys
from contextlib import suppress
from pathlib import Path

from zraft.cluster.connect.ports import parse_listen
from zraft.errors import (
    EXIT_LOCKED,
    ConfigError,
    SupervisorError,
    ZraftError,
    say_last_words,
)
from zraft.system.signals import end_with_parent, reset_inherited
from zraft.text import install_hint
from zraft.topology.addresses import host_and_port

NICE = 5  # nodes go first


def main() -> int:
    """Serve until a signal comes; return the exit code."""
    reset_inherited()
    parser = argparse.ArgumentParser(prog="python -m zraft.web", description=__doc__)
    parser.formatter_class = argparse.RawDescriptionHelpFormatter
    parser.add_argument("--dir", type=Path, required=True, help=argparse.SUPPRESS)
    parser.add_argument("--link", type=Path, help=argparse.SUPPRESS)
    parser.add_argument("--listen", required=True, help=argparse.SUPPRESS)
    parser.add_argument("--parent", type=int, help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    if arguments.parent is not None and not end_with_parent(arguments.parent):
        return 0
    os.nice(NICE)
    try:
        _serve(arguments.dir, arguments.link or arguments.dir, arguments.listen)
    except ZraftError as error:
        say_last_words(f"{error}\n")
        return error.exit_code
    return 0


def _serve(directory: Path, link: Path, listen: str) -> None:
    try:
        from zraft.web.app import make_app
        from zraft.web.server import HttpServer
    except ModuleNotFoundError as error:
        raise ConfigError(
            "this zraft was installed without its web part",
            why=str(error),
            try_=install_hint("web"),
        ) from error
    from zraft.web.page import DashboardRoutes
    from zraft.web.poller import HostPoller
    from zraft.web.queues import QueueCounter
    from zraft.web.tokens import make_tokens

    poller = HostPoller(directory, link, os.environ)
    with _bind(listen) as listener:
        address = host_and_port(*listener.getsockname()[:2])
        try:
            tokens = make_tokens(directory, address)
            page = DashboardRoutes(
                directory, link, os.environ, tokens, poller.facts, lambda: server.should_exit
            ).routes()
        except OSError:  # no tokens, no dashboard; probes and metrics still work
            page = []
        app = make_app(poller, page, QueueCounter(directory, link, os.environ))
        sys.stdout.write(f"http://{address}\n")
        sys.stdout.flush()
        server = HttpServer(app)
        with suppress(KeyboardInterrupt):
            server.run(sockets=[listener])


def _bind(listen: str) -> socket.socket:
    """Return a socket that listens at HOST:PORT.

    Raises:
        ControlError: the text is not HOST:PORT.
        SupervisorError: the address is in use, or not this machine's (exit 75).
    """
    host, port = parse_listen(listen, "--listen")
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    try:
        return socket.create_server((host, port), family=family)
    except OSError as error:
        raise SupervisorError(
            f"{listen} cannot be bound",
            why=error.strerror or str(error),
            try_="another address or port",
            exit_code=EXIT_LOCKED,
        ) from error


if __name__ == "__main__":
    exit_code = main()
    # Do not wait for threads that are still blocked on a request.
    os._exit(exit_code)
