"""Loads a cluster's classes as a node would, in a process of its own.

A supervisor runs this before a restart or a deploy, while the nodes still run the code that they
loaded earlier. It takes a new process to see what is installed now, and the user's code may crash
or hang.
"""

from __future__ import annotations

import errno
import os
import sys
import traceback
from pathlib import Path

import msgspec

from zraft.cluster.code.checks import OUTPUT_TAIL_BYTES, CheckJob
from zraft.errors import ConfigError, LockedError, ZraftError
from zraft.protocol.node import ControlFailure
from zraft.protocol.supervisor import ClassesReply
from zraft.system.signals import end_with_parent

_IN_USE = frozenset({errno.EADDRINUSE, errno.EWOULDBLOCK})  # of a port, and of a lock


def _unless_in_use(error: ZraftError) -> ZraftError:
    """Make a failed import no reason to refuse a restart, if a running node may be its cause."""
    cause = error.__cause__
    while cause is not None and not (isinstance(cause, OSError) and cause.errno in _IN_USE):
        cause = cause.__context__
    if cause is None:
        return error
    what = "the classes cannot be checked, because a port or a lock that they need is taken"
    return LockedError(what, why=error.why, try_="take it on first use, and not during the import")


def _run_child(job: CheckJob) -> None:
    from zraft.cluster.code.installed import check_installed  # only the child needs it

    if not end_with_parent(job.parent):
        return
    reply: ClassesReply | ControlFailure
    try:
        reply = check_installed(Path(os.fsdecode(job.directory)), job.request, job.settings)
    except ZraftError as error:
        reply = ControlFailure.of(_unless_in_use(error))
    except Exception:  # noqa: BLE001  # an exception of the user's import is a ConfigError
        what = "zraft itself has failed while it checked the classes"
        why = traceback.format_exc()[-OUTPUT_TAIL_BYTES:]
        reply = ControlFailure.of(ConfigError(what, why=why, try_="report this as a bug in zraft"))
    with open(job.reply_fd, "wb") as file:
        file.write(msgspec.json.encode(reply))
    os._exit(0)  # A thread that an import has started must not keep this process alive.


if __name__ == "__main__":
    _run_child(msgspec.json.decode(sys.argv[1], type=CheckJob))
