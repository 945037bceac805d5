"""The entry point of `zraft`. It finds the noun, imports only its module, and runs the command.

`zraft` without arguments must respond immediately, so this module and its imports stay light. It
defines no commands.
"""

import atexit
import gc
import io
import itertools
import os
import sys
from collections.abc import Sequence
from pathlib import Path
from types import TracebackType
from typing import Any
lazy import importlib
lazy import shutil
lazy import textwrap

lazy import typer
lazy from typer.main import get_command

from zraft._version import __version__
from zraft.system.import_guard import guard
lazy from zraft.cli.commands.cluster.status import short_status
lazy from zraft.cli.errors import SystemFailure, render_bug, render_error
lazy from zraft.cli.held_warnings import why_with_warnings
lazy from zraft.cli.options import SETTINGS, ZraftGroup
lazy from zraft.cli.output import Output, displayed
lazy from zraft.errors import ControlError, ZraftError
lazy from zraft.system import needs_wsl

INTRODUCTION = f"""\
zraft {__version__}: Raft with real processes. Start a cluster, kill its leader, read the logs.

  zraft cluster up -n 5            start five nodes; --dashboard shows them in your browser
  zraft node kill leader --wait    kill -9, and measure the failover
  zraft logs tail                  read who died, who voted, and who leads now
"""

GROUPS = {
    "Start here": {
        "cluster": "start, stop, restart and join clusters; show their status",
        "node": "kill, pause, start, add, remove and replace nodes",
        "logs": "read the merged logs of all nodes",
    },
    "Learn Raft": {
        "lab run": "play a lesson; lab next picks the next one",
        "lab check": "test a rule of Raft that you wrote for lab exercise",
        "lab judge": "find the bug in your own Raft node, in any language",
        "dashboard": "watch a cluster in your browser",
        "trace": "follow one request through all nodes",
        "explain": "look up a word, a kind of entry, an event or an error code",
    },
    "Use a cluster": {
        "kv": "put, get, delete, scan and watch keys; run transactions",
        "lease": "make keys expire together",
        "queue": "run workers; see, cancel, retry and purge the jobs of queues",
        "sqlite": "import, export, list, drop and query the databases of zraft.sqlite",
        "call": "call a command or a query of a replicated class",
        "sql": "run read-only SQL on a class that is a zraft.Database",
        "lock": "run a command while it holds a lock",
        "elect": "keep a command running on one of several machines",
    },
    "Test your software": {
        "run": "run your own program against a temporary cluster under faults",
        "fault": "break the links, disks, clocks or calls of a running cluster",
    },
    "Operate": {
        "host": "run this machine's nodes under systemd or in a container",
        "config": "write, validate and show settings",
        "snapshot": "take, list and show snapshots",
        "backup": "save, follow and restore backups",
        "key": "give other machines access",
        "user": "manage users, their passwords and their roles",
        "role": "grant rights on keys and classes",
        "doctor": "check an installation, or recover a lost cluster",
        "completion": "set up completion for bash, zsh or fish",
        "version": "show the versions of zraft and its dependencies",
    },
    "Test zraft itself": {
        "check run": "break real nodes under a built-in load, and check what the clients saw",
        "sim run": "simulate one random run from a seed, also with a class of your own",
        "sim explore": "search every run of the Raft core within bounds",
        "bench run": "measure throughput and latency",
    },
}
"""The commands by who types them. Verbs are named where they are easily confused."""


def _help() -> str:
    """Return the help of the program: a line for each command, in groups."""
    lines = [INTRODUCTION]
    for title, commands in GROUPS.items():
        lines += [f"{title}:", *(f"  {name:13}{text}" for name, text in commands.items()), ""]
    return "\n".join(
        [*lines, "For the verbs, options and examples of a command: zraft help cluster\n"]
    )


HELP = _help()

NOUNS = (
    "cluster",
    "node",
    "kv",
    "lease",
    "queue",
    "sqlite",
    "logs",
    "fault",
    "check",
    "bench",
    "sim",
    "lab",
    "dashboard",
    "snapshot",
    "backup",
    "key",
    "user",
    "role",
    "host",
    "config",
    "completion",
)
VERBS = ("call", "sql", "lock", "elect", "run", "trace", "explain", "doctor", "version")
"""Commands without a noun."""
MODULES = {
    "cluster": (
        "cluster.up",
        "cluster.status",
        "cluster.lifecycle",
        "cluster.restart",
        "cluster.deploy",
        "cluster.join",
    ),
    "node": ("node.lifecycle", "node.inspect", "node.membership", "node.leadership"),
    "kv": ("kv.verbs",),
    "queue": ("queue.verbs", "queue.work"),
    "backup": ("backup.verbs", "backup.continuous"),
    "sqlite": ("sqlite.verbs", "sqlite.export", "sqlite.shell", "sqlite.undo"),
    "fault": ("fault.links", "fault.nodes", "fault.calls", "fault.active", "fault.crashes"),
    "call": ("shell.call",),
    "sql": ("shell.sql",),
    "lock": ("lock.lock",),
    "elect": ("lock.elect",),
    "doctor": ("doctor.diagnose",),
    "run": ("run.run",),
    **{noun: (f"{noun}.verbs",) for noun in ("check", "lab", "logs", "sim")},
}
"""Where a command is in `zraft.cli.commands`, if not in the module of its name.

Each module adds its verbs to the same `app`, and the help lists them in this order.
"""
EXIT_INTERRUPTED = 130
YOUNG_OBJECTS = 50_000  # before a collection: about as many as the imports of a command create


def main(arguments: Sequence[str] | None = None) -> int:
    """Run one command and return its exit code.

    Called as the program, without `arguments`, the traceback of a bug goes into a file.
    """
    if arguments is not None:
        return _dispatch([*arguments])
    sys.excepthook = _report_bug
    _spare_collections()
    guard.is_command = True
    exit_code = _dispatch(sys.argv[1:])
    guard.exit_despite_threads(exit_code)
    return exit_code


def _dispatch(given: list[str]) -> int:
    _prepare_streams()
    try:
        if not given:
            return _welcome()
        if given[0] in {"-h", "--help"} or given == ["help"]:
            _write_help(HELP)
            return 0
        if given == ["--version"]:
            sys.stdout.write(f"zraft {__version__}\n")
            return 0
        return _run(given)
    except BrokenPipeError:  # the reader has closed the pipe, as `head` does
        return 0
    except KeyboardInterrupt:
        return _interrupted()
    except OSError as error:
        return _refused(error, given)
    except (ImportError, AttributeError) as error:  # as for `fcntl`, or `signal.SIGHUP`
        if sys.platform == "win32":
            return _point_to_wsl(error, given)
        raise
    finally:
        _flush()


def _spare_collections() -> None:
    """Avoid garbage collections during imports, which create little garbage, and at exit."""
    gc.set_threshold(YOUNG_OBJECTS)
    atexit.register(gc.freeze)


def _prepare_streams() -> None:
    """Make both streams usable: reopen closed ones, escape characters they cannot encode."""
    for name in ("stdout", "stderr"):
        stream = getattr(sys, name)
        if stream is None:
            setattr(sys, name, open(os.devnull, "w"))  # noqa: SIM115  # open until exit
        elif isinstance(stream, io.TextIOWrapper):
            stream.reconfigure(errors="backslashreplace")


def _refused(error: OSError, arguments: Sequence[str]) -> int:
    """Report an error of the operating system, which is not a bug in zraft."""
    what = f"{error.filename}: {error.strerror}" if error.filename else str(error.strerror or error)
    failure = SystemFailure(what, why=why_with_warnings("the operating system refused it", error))
    return render_error(failure, _error_output(arguments))


def _point_to_wsl(error: Exception, arguments: Sequence[str]) -> int:
    """Report that a command needs something that Python lacks on Windows."""
    return render_error(needs_wsl(str(error)), _error_output(arguments))


def _run(arguments: list[str]) -> int:
    program = make_program()
    try:
        # not `program.main`: it ends with 1 when the reader closes the pipe
        with program.make_context("zraft", arguments.copy()) as context:
            code = program.invoke(context)
    except typer.Exit as end:
        code = end.exit_code
    except ZraftError as error:
        return render_error(error, _error_output(arguments))
    except UnicodeEncodeError as error:
        # Arguments may hold any byte. Keys and values take them; names and the like are text.
        wrong = error.object[error.start]
        if not ("\udc80" <= wrong <= "\udcff" and wrong in "".join(arguments)):
            raise
        why = why_with_warnings("this argument has to be text", error)
        failure = ControlError(f'"{error.object}" is not UTF-8', why=why)
        return render_error(failure, _error_output(arguments))
    except typer.TyperException as error:
        what = error.message.replace("Missing command.", "no command given")
        return render_error(ControlError(what, try_="zraft --help"), _error_output(arguments))
    return code if isinstance(code, int) else 0


def make_program() -> Any:
    """Return the whole command tree. It imports the module of a noun on first use."""

    class Program(ZraftGroup):
        """All nouns."""

        def list_commands(self, ctx: Any) -> list[str]:
            """Return the nouns, and the commands without one."""
            return [*NOUNS, *VERBS]

        def get_command(self, ctx: Any, cmd_name: str) -> Any:
            """Import the noun's module and return its command."""
            return load_command(cmd_name)

        def format_help(self, ctx: Any, formatter: Any) -> None:
            """Write what `zraft --help` does without flags before it."""
            formatter.write(HELP)

    return Program(name="zraft", context_settings=SETTINGS, rich_markup_mode=None)


def _interrupted() -> int:
    """Acknowledge Ctrl-C."""
    sys.stderr.write("\ninterrupted\n")
    return EXIT_INTERRUPTED


def load_command(name: str) -> Any:
    """Return the command of a noun; None if there is no such noun."""
    if name not in NOUNS and name not in VERBS:
        return None
    paths = MODULES.get(name, (name,))
    modules = [importlib.import_module(f"zraft.cli.commands.{path}") for path in paths]
    return get_command(modules[0].app)


def _error_output(arguments: Sequence[str]) -> Any:
    """Return the output for an error, even if the flags themselves are wrong."""
    arguments = [word.replace("JSON", "json") for word in _own(arguments)]
    form = "json" if "--json" in arguments or _has_json_form(arguments) else "table"
    return Output(
        stdout=sys.stdout,
        stderr=sys.stderr,
        environ=os.environ,
        mode="json" if form == "json" else "table",
        no_color="--no-color" in arguments,
    )


def _own(arguments: Sequence[str]) -> list[str]:
    """Return the arguments before `--`; what follows is data, or another program's command."""
    return [*itertools.takewhile(lambda word: word != "--", arguments)]


def _has_json_form(arguments: Sequence[str]) -> bool:
    pairs = itertools.pairwise(arguments)
    spelled = {"-ojson", "-o=json", "--output=json"}
    return any(pair in {("-o", "json"), ("--output", "json")} for pair in pairs) or bool(
        spelled.intersection(arguments)
    )


def _welcome() -> int:
    """Print the names of the commands and, if there is a cluster, its status."""
    environ = os.environ
    name = environ.get("ZRAFT_CLUSTER") or "default"
    is_selected = environ.get("ZRAFT_CLUSTER") or not environ.get("ZRAFT_ACCESS_FILE")
    if is_selected and (_state_root() / name / "cluster.toml").exists():
        sys.stdout.write(displayed(short_status(name, environ), keeps_lines=True))
    lines = [INTRODUCTION]
    for title, commands in GROUPS.items():
        nouns = dict.fromkeys(command.split()[0] for command in commands)
        lines.append(f"  {title:20}{' '.join(nouns)}")
    _write_help("\n".join(lines) + "; zraft --help describes all commands\n")
    return 0


def _write_help(text: str) -> None:
    """Write the program's help. On a terminal, a long line continues under its last column."""
    if sys.stdout.isatty():
        width = shutil.get_terminal_size().columns
        for line in text.splitlines():
            indent = len(line) - len(line.rpartition("  ")[2])
            sys.stdout.write(
                textwrap.fill(line, width, subsequent_indent=" " * min(indent, width // 2)) + "\n"
            )
    else:
        sys.stdout.write(text)


def _state_root() -> Path:
    """Return the directory of all clusters, as `zraft.topology.paths` does, without its imports."""
    if home := os.environ.get("ZRAFT_HOME"):
        return Path(home)
    if state := os.environ.get("XDG_STATE_HOME"):
        return Path(state) / "zraft"
    return Path(os.environ.get("HOME") or "~").expanduser() / ".local" / "state" / "zraft"


def _report_bug(
    kind: type[BaseException], error: BaseException, trace: TracebackType | None
) -> None:
    """Report a bug in zraft and where its report is. The interpreter exits with 1 after this."""
    if issubclass(kind, KeyboardInterrupt):
        return
    arguments = sys.argv[1:]
    if {"-d", "--debug"}.intersection(_own(arguments)):
        sys.__excepthook__(kind, error, trace)
    render_bug(error, arguments, _error_output(arguments), _state_root())
    guard.exit_despite_threads(1)


def _flush() -> None:
    """Flush both streams, so that nothing can fail when the interpreter exits."""
    for stream in (sys.stdout, sys.stderr):
        try:
            stream.flush()
        except OSError:
            os.dup2(os.open(os.devnull, os.O_WRONLY), stream.fileno())
