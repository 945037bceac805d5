"""Renewing a program's faults on other hosts, where nobody can watch the program.

    program ──starts──▶ python -m zraft.cluster.renewal ──RenewFaults, twice a second──▶ supervisors

It is a process, because the program may be busy for longer than a fault may last without its owner.
It ends with the program, or when no host holds any of its faults.
"""

from __future__ import annotations

import atexit
import contextlib
import os
import select
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path

from zraft.cluster.supervisors.launch import child_environment
from zraft.cluster.supervisors.remote import other_hosts
from zraft.protocol.supervisor import FaultsReply, RenewFaults
from zraft.system.procfs import open_pidfd
from zraft.topology.paths import read_cluster
from zraft.transport.control import ControlSockets

RENEW_MS = 500
_started: dict[tuple[int, Path], subprocess.Popen[bytes]] = {}  # by owner and cluster
_names: dict[int, str] = {}


def lease_of_this_process() -> str:
    """Return the name under which supervisors know the faults of this process."""
    return _names.setdefault(os.getpid(), f"{os.getpid()}-{os.urandom(4).hex()}")


def keep_renewing(link: Path, environ: Mapping[str, str]) -> None:
    """Have the faults of this process renewed. Call it when the supervisors hold a new one."""
    key = (os.getpid(), link)
    renewing = _started.get(key)
    if renewing is not None and renewing.stdin is not None:
        with contextlib.suppress(BrokenPipeError):  # it is about to end: start another one
            renewing.stdin.write(b".")
            renewing.stdin.flush()
            return
        _end(renewing)
    words = [sys.executable, "-P", "-m", "zraft.cluster.renewal"]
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
    """End it for this process and a cluster whose hosts hold no faults any more."""
    renewing = _started.pop((os.getpid(), link), None)
    if renewing is not None:
        _end(renewing)


def _end(renewing: subprocess.Popen[bytes]) -> None:
    renewing.kill()
    with contextlib.suppress(BrokenPipeError):
        renewing.communicate()


@atexit.register
def _end_all() -> None:
    """End what this process started; not in a fork of it."""
    for (owner, _), renewing in _started.items():
        if owner == os.getpid():
            _end(renewing)


def main(link: Path, owner: int, lease: str) -> None:
    """Renew until the owner has ended, or no fault is left."""
    poll = select.poll()
    try:
        poll.register(open_pidfd(owner), select.POLLIN)
    except ProcessLookupError:
        return
    open_ = True
    with ControlSockets(Path(os.path.realpath(link))) as sockets:
        while os.getppid() == owner and not poll.poll(RENEW_MS):
            hosts = other_hosts(read_cluster(link))
            requests = {host.supervisor: RenewFaults(lease) for host in hosts}
            replies = sockets.ask_supervisors(requests).finish(RENEW_MS).values()
            held = any(isinstance(reply, FaultsReply) and reply.faults for reply in replies)
            if held or not replies:
                continue
            if not open_:
                return
            # A fault that comes now either finds the pipe closed, or is there when we ask again.
            os.close(sys.stdin.fileno())
            open_ = False


if __name__ == "__main__":
    main(Path(sys.argv[1]), int(sys.argv[2]), sys.argv[3])
