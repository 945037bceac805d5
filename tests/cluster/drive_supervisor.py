"""A supervisor as tests need it: with other nodes, of another version, or with an early end.

    python drive_supervisor.py WANTED --dir … --ready-fd N

WANTED is JSON; `node` names the program of the nodes, `version` the supervisor's, `die_at` the step
at which it kills itself, `idle_ms` the time without work after which it ends.
"""

import json
import os
import signal
import sys

import zraft_supervisor.supervisor
from zraft._version import __version__
from zraft_supervisor.__main__ import main
from zraft_supervisor.children import DEFAULT_PROGRAM, NodeProgram


class Steps:
    """Counts the steps that are durable one by one, and ends the process at the wanted one."""

    def __init__(self, die_at: int) -> None:
        self.left = die_at

    def __call__(self, step: str) -> None:
        """Take one step."""
        self.left -= 1
        if self.left == 0:
            sys.stderr.write(f"dies at: {step}\n")
            sys.stderr.flush()
            os.kill(os.getpid(), signal.SIGKILL)


if __name__ == "__main__":
    wanted = json.loads(sys.argv[1])
    if "idle_ms" in wanted:
        zraft_supervisor.supervisor.IDLE_EXIT_MS = wanted["idle_ms"]
    script = wanted.get("node")
    sys.exit(
        main(
            sys.argv[2:],
            program=NodeProgram((sys.executable, script), script) if script else DEFAULT_PROGRAM,
            version=wanted.get("version", __version__),
            on_step=Steps(wanted.get("die_at", 0)),
        )
    )
