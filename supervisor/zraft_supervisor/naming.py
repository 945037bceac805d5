"""The helper that resolves hostnames every five seconds (see `zraft.topology.hostnames`).

    python -m zraft_supervisor.naming --dir STATE/<cluster> --parent PID NAME…

It is a separate process because DNS lookups can block. A lookup that hangs does not delay the next
one, which may succeed.
"""

import argparse
import sys
from pathlib import Path

from zraft import clock
from zraft.system.signals import end_with_parent, reset_inherited
from zraft.topology.hostnames import update_cached_ips
from zraft.topology.resolver import ThreadedResolver

EVERY_MS = 5_000


def main() -> int:
    """Resolve the names until this process is killed."""
    reset_inherited()
    parser = argparse.ArgumentParser(prog="python -m zraft_supervisor.naming")
    parser.add_argument("--dir", type=Path, required=True)
    parser.add_argument("--parent", type=int, required=True)
    parser.add_argument("names", nargs="+", metavar="NAME")
    arguments = parser.parse_args()
    if not end_with_parent(arguments.parent):
        return 0
    lookups = ThreadedResolver()
    while True:
        lookups.begin(arguments.names)
        for name, numbers in lookups.finish(clock.now_ms() + EVERY_MS):
            update_cached_ips(arguments.dir, {name: numbers})


if __name__ == "__main__":
    sys.exit(main())
