"""The systemd unit: what it says, and what happens with a systemd that refuses, or none."""

import os
import re
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from zraft.cluster.provision.service import install, unit_for
from zraft.errors import ControlError, SupervisorError

PROGRAM = Path("/opt/my tools/zraft")


def fake(directory: Path, name: str, script: str) -> None:
    """Put a program into a directory."""
    path = directory / name
    path.write_text(f"#!/bin/sh\n{script}\n")
    path.chmod(0o755)


def test_the_unit_runs_as_its_user_and_leaves_the_nodes_alone(tmp_path: Path) -> None:
    """What each setting is for stands in the module; these are the ones that must not change."""
    environ = {"HOME": str(tmp_path), "ZRAFT_HOME": "/data/100%", "PATH": "/bin"}
    unit = unit_for("prod", PROGRAM, environ)
    assert unit.path == tmp_path / ".config/systemd/user/zraft-prod.service"
    assert "\nKillMode=process\n" in unit.text
    assert "\nExecStart='/opt/my tools/zraft' host run -C prod\n" in unit.text
    assert "ZRAFT_HOME=/data/100%%" in unit.text
    assert "PATH=/bin" not in unit.text
    assert unit_for("default", PROGRAM, environ).name == "zraft.service"


@pytest.mark.needs("systemd")
def test_systemd_understands_it(tmp_path: Path) -> None:
    """It exits with 0 for a misspelt key, too: so it must not say anything."""
    unit = unit_for("default", Path("/bin/true"), {"HOME": str(tmp_path)})
    path = tmp_path / unit.name
    path.write_text(unit.text)
    done = subprocess.run(
        ["systemd-analyze", "verify", "--user", str(path)],
        env={**os.environ, "XDG_RUNTIME_DIR": str(tmp_path)},
        capture_output=True,
        text=True,
        check=False,
    )
    assert (done.returncode, done.stderr) == (0, "")


def setting(unit, name):
    """Return the value of a setting."""
    return next(line for line in unit.text.splitlines() if line.startswith(name)).partition("=")[2]


@pytest.mark.slow
@pytest.mark.needs("systemd")
@pytest.mark.parametrize(
    "odd", ["a$b", "${HOME}", "a b", "100%h", "it's", 'q"', "b\\n", "é;#", "x\\"]
)
def test_systemd_reads_paths_back_as_they_are(tmp_path, odd):
    """At the level `debug` it shows what it has read. It undoes `$$` later, in commands alone."""
    program = tmp_path / odd / "zraft"
    program.parent.mkdir()
    fake(program.parent, "zraft", "")
    unit = unit_for("default", program, {"HOME": str(tmp_path), "ZRAFT_HOME": f"/data/{odd}"})
    path = tmp_path / unit.name
    path.write_text(unit.text)
    done = subprocess.run(
        ["systemd-analyze", "verify", "--user", str(path)],
        env={**os.environ, "XDG_RUNTIME_DIR": str(tmp_path), "SYSTEMD_LOG_LEVEL": "debug"},
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stderr[-2000:]
    assert f"Environment: ZRAFT_HOME=/data/{odd}\n" in done.stdout
    commands = re.findall(r"Command Line: (.* -C default)$", done.stdout, re.MULTILINE)
    assert len(commands) == 2
    for command in commands:
        words = [word.replace("\\$", "$").replace("$$", "$") for word in shlex.split(command)]
        assert str(program) in words


def test_paths_are_absolute_and_impossible_ones_are_refused(tmp_path, monkeypatch):
    """A service starts in another directory, and a line break would begin another setting."""
    monkeypatch.chdir(tmp_path)
    unit = unit_for("default", PROGRAM, {"HOME": "/h", "ZRAFT_HOME": "d", "XDG_CONFIG_HOME": "c"})
    assert setting(unit, "Environment=ZRAFT_HOME") == f"ZRAFT_HOME={tmp_path}/d"
    assert unit.path == Path("/h/.config/systemd/user/zraft.service")
    for home in ("/a\nExecStartPre=/bin/false", "/caf\udce9"):
        with pytest.raises(ControlError, match="cannot be written into a systemd unit"):
            unit_for("default", PROGRAM, {"ZRAFT_HOME": home})


def test_python_dash_m_gives_a_unit_that_can_start():
    """`__main__.py` is no program."""
    unit = unit_for("default", Path("/lib/zraft/__main__.py"), {"HOME": "/h"})
    assert shlex.split(setting(unit, "ExecStart="))[:4] == [sys.executable, "-m", "zraft", "host"]


@pytest.mark.parametrize(
    ("environ", "output"),
    [
        ({"MAINPID": "7"}, "cluster down --here -C default\n"),
        ({"EXIT_CODE": "exited", "EXIT_STATUS": "143"}, ""),
        ({"EXIT_CODE": "killed", "EXIT_STATUS": "KILL"}, ""),
    ],
)
def test_only_a_stop_stops_the_nodes(environ, output):
    """ExecStop= also runs after the main process has ended by itself (systemd.service(5))."""
    line = setting(unit_for("default", Path("/bin/echo"), {"HOME": "/h"}), "ExecStop=")
    words = shlex.split(line.removeprefix("-").replace("$$", "$"))
    assert subprocess.check_output(words, env=environ, text=True) == output


def test_each_step_is_told(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Nothing else is done."""
    monkeypatch.setenv("PATH", str(tmp_path))
    for name in ("systemctl", "loginctl"):
        fake(tmp_path, name, f'echo "{name} $*" >> {tmp_path}/calls')
    unit = unit_for("default", PROGRAM, {"HOME": str(tmp_path)})
    done = install(unit)
    assert done == (tmp_path / "calls").read_text().splitlines()
    assert done == [
        "systemctl --user daemon-reload",
        "systemctl --user enable --now zraft.service",
        "loginctl enable-linger",
    ]
    assert unit.path.read_text() == unit.text


def test_a_systemd_that_refuses_or_is_missing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The reason is its own, and the way on is said."""
    monkeypatch.setenv("PATH", str(tmp_path))
    unit = unit_for("default", PROGRAM, {"HOME": str(tmp_path)})
    with pytest.raises(SupervisorError, match="has no systemd"):
        install(unit)
    fake(tmp_path, "systemctl", "echo no bus >&2; exit 1")
    with pytest.raises(SupervisorError, match="daemon-reload failed") as caught:
        install(unit)
    assert caught.value.why == "no bus"
