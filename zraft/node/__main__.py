"""`python -m zraft.node --dir STATE/<cluster>/n1`: one member of a cluster, as one process.

    --dir DIR       the member's directory; cluster.toml is next to it
    --ready-fd N    a pipe for lines of progress and the readiness line
    --parent PID    end with this process, which must be the parent

Before it imports anything heavy, it resets the signals and checks that asserts are on, that the
system can run it, and that the parent is still there. Exit codes: 0 clean stop, 65 data, 70 a
bug, 74 disk, 75 in use, 78 configuration. The error message goes to stderr, which the parent
keeps in a file.
"""

import gc

from zraft.advice import Advisor

if __name__ == "__main__":
    gc.disable()  # the imports create no garbage worth collecting

import argparse
import os
import sys
import traceback
from contextlib import nullcontext, suppress
from functools import partial
from pathlib import Path

from zraft.errors import EXIT_CONFIG, EXIT_SOFTWARE, ZraftError, say_last_words
from zraft.system import check_system
from zraft.system.signals import ParentWatch, reset_inherited


def main() -> int:
    """Run one node until it stops; return the exit code."""
    reset_inherited()
    if not __debug__:
        say_last_words(
            "a node does not run under python -O\n"
            "why: its invariants are asserts, and continuing after a violation can lose data\n"
            "try: start it without -O, and without PYTHONOPTIMIZE\n"
        )
        return EXIT_CONFIG
    try:
        check_system(sys.platform, os.uname().release)
        arguments = _parse()
        directory = arguments.dir.absolute()  # a user's module may change the working directory
        parent = None if arguments.parent is None else ParentWatch(arguments.parent)
        if parent is not None and not parent.start():
            return 0
        try:
            return _run(directory, arguments.ready_fd, parent)
        except ZraftError as error:
            _complete_advice(error, directory)
            raise
    except ZraftError as error:
        say_last_words(f"{error}\n")
        return error.exit_code
    except Exception:  # noqa: BLE001  # the top of the loop: a defect, with its traceback
        say_last_words(traceback.format_exc())
        return EXIT_SOFTWARE


def _complete_advice(error: ZraftError, directory: Path) -> None:
    """Name the cluster and this host, because an error is also read in logs and on other hosts."""
    from zraft.topology.paths import DEFAULT_CLUSTER, read_cluster_file

    with suppress(ZraftError):  # then the error is about this very file
        cluster = read_cluster_file(directory.parent)
        error.render_advice(
            Advisor(cluster.name, cluster.name == DEFAULT_CLUSTER, host=cluster.host)
        )


def _parse() -> argparse.Namespace:
    # Without a width, argparse imports shutil and its compressors to ask the terminal for one.
    formatter = partial(argparse.RawDescriptionHelpFormatter, width=100)
    parser = argparse.ArgumentParser(
        prog="python -m zraft.node", description=__doc__, formatter_class=formatter
    )
    parser.add_argument("--dir", type=Path, required=True, help=argparse.SUPPRESS)
    parser.add_argument("--ready-fd", type=int, help=argparse.SUPPRESS)
    parser.add_argument("--parent", type=int, help=argparse.SUPPRESS)
    return parser.parse_args()


def _run(directory: Path, ready_fd: int | None, parent: ParentWatch | None) -> int:
    # $TMPDIR is often a small tmpfs, and a sort that fills it would stop every node. SQLite reads
    # this variable when it is first imported, and deletes each such file as it opens it.
    if not os.environ.get("SQLITE_TMPDIR"):
        from zraft.system.disk_space import temporary_directory

        os.environ["SQLITE_TMPDIR"] = str(temporary_directory(directory))
    from zraft.config import Machine
    from zraft.events.preload import preload_structlog
    from zraft.node.printing import capture_stdout
    from zraft.node.process import NodeProcess
    from zraft.node.process_files import ReadyPipe
    from zraft.node.setup import read_plan

    gc.freeze()
    gc.enable()  # a user's module may well make garbage
    ready_pipe = ReadyPipe(ready_fd)
    capture_stdout()
    with nullcontext() if parent is None else parent.polled_by_timer():
        plan = read_plan(directory)  # this imports the user's classes
    if plan.config.machine == Machine():
        gc.disable()
        preload_structlog()
        gc.freeze()
        gc.enable()
    node = NodeProcess(plan, directory, ready_pipe, parent)
    try:
        node.run()
    except Exception as error:
        node.fail(error)
        raise
    return 0


if __name__ == "__main__":
    exit_code = main()
    if sys.stderr is not None:  # it is None if descriptor 2 was closed at the start
        with suppress(OSError):  # an error here must not change the exit code
            sys.stderr.flush()
    # Everything is closed. Freeing a large state object by object takes a second or two, which
    # would only delay the process that waits for this exit.
    os._exit(exit_code)
