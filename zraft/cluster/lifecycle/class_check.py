"""The child process of a `ClassCheck`.

A supervisor starts it by this module's name, also after the package was upgraded under it.
"""

import errno
import os
import traceback
from pathlib import Path

from zraft.cluster.code.checks import CheckJob
from zraft.cluster.code.child import OUTPUT_TAIL_BYTES, serve
from zraft.cluster.code.installed import check_installed
from zraft.errors import ConfigError, LockedError, ZraftError
from zraft.protocol.supervisor import ClassesReply

_IN_USE = frozenset({errno.EADDRINUSE, errno.EWOULDBLOCK})  # of a port, and of a lock


def _check(job: CheckJob) -> ClassesReply:
    try:
        return check_installed(Path(os.fsdecode(job.directory)), job.request, job.settings)
    except ZraftError as error:
        raise _unless_in_use(error) from None
    except Exception as error:  # an exception of the user's import is a ConfigError
        raise ConfigError(
            "zraft itself has failed while it checked the classes",
            why=traceback.format_exc()[-OUTPUT_TAIL_BYTES:],
            try_="report this as a bug in zraft",
        ) from error


def _unless_in_use(error: ZraftError) -> ZraftError:
    """Make a failed import no reason to refuse a restart, if a running node may be its cause."""
    cause = error.__cause__
    while cause is not None and not (isinstance(cause, OSError) and cause.errno in _IN_USE):
        cause = cause.__context__
    if cause is None:
        return error
    what = "the classes cannot be checked, because a port or a lock that they need is taken"
    return LockedError(what, why=error.why, try_="take it on first use, and not during the import")


if __name__ == "__main__":
    serve(CheckJob, _check)
