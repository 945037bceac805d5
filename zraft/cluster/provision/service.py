"""The systemd unit that keeps this host's nodes running, also after a reboot.

It is a user unit. The service is the supervisor, not the nodes, which outlive it. A stop shuts the
nodes down gracefully. If the supervisor exits for any other reason, systemd restarts it, and it
adopts its nodes. Only deleting the cluster (`zraft cluster down --purge`) ends the service.

A reload replaces only the supervisor, and has to wait for the new one. systemd starts no main
process during a reload, so the reload starts it. The new supervisor declares itself the main
process before the old one retires.

The rules for quoting are those of systemd.syntax(7), systemd.service(5) and systemd.exec(5).
"""

import contextlib
import os
import re
import shlex
import signal
import subprocess
import sys
from collections.abc import Mapping, Sequence
from itertools import takewhile
from pathlib import Path
from typing import NamedTuple

from zraft.advice import suggest
from zraft.cluster.connect.supervisors.launch import PROGRAM, start_successor
from zraft.cluster.connect.supervisors.variables import child_environment
from zraft.cluster.lifecycle.environments import check_versions_at
from zraft.errors import ControlError, SupervisorError
from zraft.storage.files import DiskStep
from zraft.storage.private import sync_names
from zraft.system import processes
from zraft.system.files import fsync
from zraft.topology.paths import DEFAULT_CLUSTER

STATE_VARIABLES = ("ZRAFT_HOME", "XDG_STATE_HOME")
KEPT = (*STATE_VARIABLES, "PYTHONPATH")
"""Variables that decide where clusters are, and where zraft is. The rest is systemd's."""

EXIT_REPLACED = 143  # 128 + SIGTERM
"""The exit code of a supervisor that left its nodes running for the next one.

Installed units name this number.
"""

IF_SUPERVISOR_RUNS = """/bin/sh -c 'test -z "$$MAINPID" || exec "$$@"' sh"""
"""systemd also runs ExecStop= after the main process ended by itself; $MAINPID is then unset."""

_PLAIN_WORD = re.compile(r"[\w@%+=:,./$-]+")
_NOT_IN_EXECUTABLE = re.compile(r"""['"\\$]""")  # systemd refuses these there, or reads $ two ways


class Unit(NamedTuple):
    """A systemd unit file: its path and content."""

    path: Path
    text: str

    @property
    def name(self) -> str:
        """Return what systemctl calls it."""
        return self.path.name


def unit_for(cluster: str, program: Path, environ: Mapping[str, str]) -> Unit:
    """Return the unit that keeps this host's nodes of a cluster running.

    Args:
        cluster: its name.
        program: `zraft`, or its `__main__.py`, as an absolute path.
        environ: where it would be started now.

    Raises:
        ControlError: a path has a character that a unit cannot hold (exit 2).
    """
    name = "zraft" if cluster == DEFAULT_CLUSTER else f"zraft-{cluster}"
    words = [sys.executable, "-m", "zraft"] if program.name == "__main__.py" else [str(program)]
    zraft = " ".join(_quoted(word).replace("$", "$$") for word in words)
    wrapper = """/bin/sh -c 'exec "$$@"' sh """ if _NOT_IN_EXECUTABLE.search(words[0]) else ""
    lines = [
        "[Unit]",
        f'Description=zraft: the nodes of cluster "{cluster}" on this machine',
        "StartLimitIntervalSec=0",
        "",
        "[Service]",
        *(f"Environment={_quoted(f'{key}={value}')}" for key, value in _variables(environ).items()),
        f"ExecStart={wrapper}{zraft} host run -C {cluster}",
        "# the nodes stay: the next supervisor takes them over, and becomes the main process",
        f"ExecReload={wrapper}{zraft} host reload",
        "NotifyAccess=all",
        "# only for a stop: after a crash, $MAINPID is unset",
        f"ExecStop=-{IF_SUPERVISOR_RUNS} {zraft} cluster down --here -C {cluster}",
        "KillMode=process",
        "# the supervisor restarts a node that ran out of memory",
        "OOMPolicy=continue",
        "Restart=on-failure",
        "RestartSec=1",
        "# a supervisor that left its nodes, or was reloaded while it started",
        f"SuccessExitStatus={EXIT_REPLACED}",
        f"RestartForceExitStatus={EXIT_REPLACED} SIGTERM",
        "TimeoutStopSec=60",
        "LimitNOFILE=65536",
        "",
        "[Install]",
        "WantedBy=default.target",
    ]
    return Unit(_unit_directory(environ) / f"{name}.service", "\n".join(lines) + "\n")


def _unit_directory(environ: Mapping[str, str]) -> Path:
    config = Path(environ.get("XDG_CONFIG_HOME", ""))
    if not config.is_absolute():  # the XDG specification says to ignore it
        config = Path(environ.get("HOME") or "~").expanduser() / ".config"
    return config / "systemd" / "user"


def _variables(environ: Mapping[str, str]) -> dict[str, str]:
    """Return the kept variables with absolute paths: a service starts in another directory."""
    inherited = child_environment(environ)
    kept = {key: inherited[key] for key in KEPT if inherited.get(key)}
    return kept | {key: str(Path(kept[key]).absolute()) for key in STATE_VARIABLES if key in kept}


def _quoted(word: str) -> str:
    """Return a word as systemd reads it back. In a command line, `$` needs doubling as well."""
    if re.search(r"[\x00-\x1f\x7f\ud800-\udfff]", word):
        raise ControlError(
            f"{word!r} cannot be written into a systemd unit",
            why="it has a control character, or bytes that are not UTF-8",
            try_="a path without them; a symbolic link will do",
        )
    escaped = word.replace("%", "%%").replace("\\", "\\\\").replace("'", "\\'")
    return escaped if _PLAIN_WORD.fullmatch(word) else f"'{escaped}'"


def reload(environ: Mapping[str, str]) -> int | None:
    """Replace the service's supervisor by one of this installation, with the same arguments.

    Returns:
        The pid of the old supervisor; None if the service had not got that far, and starts again.

    Raises:
        ControlError: this is not the ExecReload= of a unit that allows notifications (exit 2).
        ZraftError: a node is too old for this version, or the new supervisor did not start.
    """
    if not (environ.get("MAINPID", "").isdecimal() and environ.get("NOTIFY_SOCKET")):
        raise ControlError(
            "only systemd can run this command",
            why="it is the ExecReload= of a unit that has NotifyAccess=all",
            try_="systemctl reload zraft",
        )
    pid = int(environ["MAINPID"])
    words = processes.read_command(pid)
    if PROGRAM not in words:  # `host run` still waits for a cluster to join
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGTERM)
        return None
    check_versions_at(Path(words[words.index("--dir") + 1]), environ)
    arguments = takewhile(lambda word: word != "--ready-fd", words[words.index(PROGRAM) + 1 :])
    start_successor([*arguments], environ)
    return pid


def install(unit: Unit) -> list[str]:
    """Write a unit, start it, and have it started at boot; return the commands that did it.

    Raises:
        StorageError: it cannot be written (exit 74).
        SupervisorError: systemd refused; the rest was not done.
    """
    with DiskStep("write", unit.path):
        unit.path.parent.mkdir(parents=True, exist_ok=True)
        with unit.path.open("w", encoding="utf-8") as file:
            file.write(unit.text)
            file.flush()
            fsync(file.fileno())  # systemd takes a unit that a power cut has emptied for masked
        sync_names(unit.path)
    commands = [
        ["systemctl", "--user", "daemon-reload"],
        ["systemctl", "--user", "enable", "--now", unit.name],
        ["loginctl", "enable-linger"],  # or it would start at your first login only
    ]
    for command in commands:
        _run(command, unit)
    return [shlex.join(command) for command in commands]


def _run(command: Sequence[str], unit: Unit) -> None:
    try:
        done = subprocess.run(command, capture_output=True, text=True, check=False)
    except FileNotFoundError:
        raise SupervisorError(
            "this machine has no systemd",
            why=f"{command[0]} does not exist; {unit.path} was written",
            try_=suggest("host run", note="in whatever starts programs at boot here"),
        ) from None
    if done.returncode:
        raise SupervisorError(
            f"{shlex.join(command)} failed",
            why=done.stderr.strip() or f"exit code {done.returncode}",
            try_=(
                f"{shlex.join(command)}    once that is solved; {unit.path} is written",
                suggest("host install --print", note="shows the unit, to install it as root"),
            ),
        )
