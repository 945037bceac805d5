"""Renewal of a program's faults on other hosts, whose supervisors cannot monitor the program.

    program ──starts──▶ this module, as a process ──RenewFaults, twice a second──▶ supervisors

The renewer is a separate process, because the program may be busy for longer than a fault's lease.
It exits with the program, or when no host has any of its faults.
"""

import atexit
import contextlib
import os
import select
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path

from zraft.cluster.connect.supervisors.remote import other_hosts
from zraft.cluster.connect.supervisors.variables import child_environment
from zraft.protocol.supervisor import FaultsReply, RenewFaults
from zraft.system.processes import open_pidfd
from zraft.topology.paths import read_cluster
from zraft.transport.control import ControlSockets
lazy from zraft.cluster.connect.view import load_access_file

RENEW_MS = 500
_started: dict[tuple[int, Path], subprocess.Popen[bytes]] = {}  # by owner and cluster
_names: dict[int, str] = {}


def lease_of_this_process() -> str:
    """Return the lease id that identifies this process's faults to supervisors."""
    return _names.setdefault(os.getpid(), f"{os.getpid()}-{os.urandom(4).hex()}")


def keep_renewing(link: Path, environ: Mapping[str, str]) -> None:
    """Ensure that a renewer is running for this process. Call it after injecting a fault."""
    key = (os.getpid(), link)
    renewer = _started.get(key)
    if renewer is not None and renewer.stdin is not None:
        with contextlib.suppress(BrokenPipeError):  # it is about to end: start another one
            renewer.stdin.write(b".")
            renewer.stdin.flush()
            return
        _end(renewer)
    words = [sys.executable, "-P", "-m", "zraft.cluster.faults.renewal"]
    words += [str(link.absolute()), str(os.getpid()), lease_of_this_process()]
    _started[key] = subprocess.Popen(
        words,
        stdin=subprocess.PIPE,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
        cwd="/",
        env=child_environment(environ),
        start_new_session=True,
    )


def stop_renewing(link: Path) -> None:
    """Stop this process's renewer for a cluster that has no faults any more."""
    renewer = _started.pop((os.getpid(), link), None)
    if renewer is not None:
        _end(renewer)


def _end(renewer: subprocess.Popen[bytes]) -> None:
    renewer.kill()
    with contextlib.suppress(BrokenPipeError):
        renewer.communicate()


@atexit.register
def _end_all() -> None:
    """Stop the renewers that this process started, but not those inherited through a fork."""
    for (owner, _), renewer in _started.items():
        if owner == os.getpid():
            _end(renewer)


def main(link: Path, owner: int, lease: str) -> None:
    """Renew until the owner has ended, or no fault is left."""
    poll = select.poll()
    try:
        poll.register(open_pidfd(owner), select.POLLIN)
    except ProcessLookupError:
        return
    load_access_file(link.name, os.environ)
    open_ = True
    with ControlSockets(Path(os.path.realpath(link))) as sockets:
        while os.getppid() == owner and not poll.poll(RENEW_MS):
            hosts = other_hosts(read_cluster(link))
            requests = {host.supervisor: RenewFaults(lease) for host in hosts}
            replies = sockets.ask_supervisors(requests).finish(RENEW_MS).values()
            held = any(isinstance(reply, FaultsReply) and reply.all_faults for reply in replies)
            if held or not replies:
                continue
            if not open_:
                return
            # A concurrent new fault either finds the pipe closed, or shows in the next reply.
            os.close(sys.stdin.fileno())
            open_ = False


if __name__ == "__main__":
    main(Path(sys.argv[1]), int(sys.argv[2]), sys.argv[3])
