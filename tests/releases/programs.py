"""The real programs of earlier versions, taken from the repository's history (RELEASES.toml)."""

import fcntl
import json
import re
import shutil
import subprocess
import sys
import tomllib
from hashlib import sha256
from pathlib import Path
from typing import NamedTuple

from tests.support.archives import untar
from tests.support.installing import install
from tests.support.pidfds import ADD_PIDFD_CALLS

ROOT = Path(__file__).parents[2]
COMMAND = "import sys; from zraft.cli.main import main; sys.exit(main())"
IN_TURN = """
import io, json, sys
from zraft.cli.main import main
for sys.argv[1:] in json.loads(sys.argv[1]):
    sys.stdout, sys.stderr = streams = [io.TextIOWrapper(io.BytesIO(), "utf-8") for _ in range(2)]
    try:
        code = main()
    finally:
        sys.stdout, sys.stderr = sys.__stdout__, sys.__stderr__
    print(json.dumps([code, *(one.detach().getvalue().decode() for one in streams)]))
"""
"""Runs several commands, and prints the exit code and the two streams of each."""
OTHER_LIBRARIES = "pyzmq psutil structlog typer rich bcrypt cronsim sortedcontainers".split()
OTHER_LIBRARIES += ["tomli-w", "pytz", "python-dateutil"]  # the last two for the tests' values
READ_ONLY = re.compile(
    r"version|explain|completion|check file|host keys|node inspect|backup verify|config validate"
    r"|fault crash-points|sql|call \w+$|cluster (status|wait)"
    r"|kv (get|scan|count|ttl|watch)|\w+ (list|show)"
)


class Version(NamedTuple):
    version: str
    commit: str
    level: int

    def __str__(self):
        return self.version


_LISTED = tomllib.loads((ROOT / "RELEASES.toml").read_text())
RELEASES = [Version(**one) for one in _LISTED["release"]]
LAST = RELEASES[-1]


def release(version):
    """Return the release with this number, for a test of something that only it does or lacks."""
    return next(one for one in RELEASES if one.version == version)


OLD_PYTHON = shutil.which("python3.11", path="/usr/bin") or shutil.which("python3.11")
"""The oldest Python of the releases up to 0.14.0. Other paths may hold a mere shim of pyenv."""


def has_history():
    """Tell whether this is a clone that holds every listed commit."""
    commits = [f"{one.commit}^{{tree}}" for one in RELEASES]
    try:
        done = subprocess.run(
            ["git", "rev-parse", *commits], cwd=ROOT, capture_output=True, check=False
        )
    except FileNotFoundError:
        return False
    return done.returncode == 0


def unpack(version, directory, *more):
    """Put the source of a version, and `more` of its files, into `directory`, and return that.

    The program uses today's libraries. All tests share its files, so none may change them.
    """
    _link_program(_extracted(version), directory)
    if version.version == "0.5.0":  # it imports a private module that later versions lack
        (typer,) = _environment(sys.executable, "typer==0.28.0").glob("lib/*/site-packages/typer")
        (directory / "typer").symlink_to(typer)
    extract(version, directory, "examples", *more)
    return directory


def _link_program(source, directory):
    directory.mkdir(parents=True, exist_ok=True)
    for name in ("zraft", "supervisor"):
        (directory / name).symlink_to(source / name)


def _extracted(version):
    """Return a directory with the version's program. Its bytecode stays there for later tests."""
    done = ROOT / "build/releases" / f"{version.commit}-{sys.implementation.cache_tag}"
    done.parent.mkdir(parents=True, exist_ok=True)
    with done.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not done.exists():
            unfinished = done.with_suffix(".new")
            extract(version, unfinished, "zraft", "supervisor")
            if version.version == "0.7.0":
                _mend_commands(unfinished)
            if version.level <= 4:  # up to 0.4.3, there is no substitute for these calls
                with (unfinished / "zraft/__init__.py").open("a") as file:
                    file.write(ADD_PIDFD_CALLS)
            unfinished.rename(done)
    return done


def with_oldest_libraries(source, version=None):
    """Make a version run on the oldest Python and libraries that it allows; return its `source`.

    These are the libraries that encode data. Without a version, they are those of today's zraft.
    """
    if version is None:
        text = (ROOT / "pyproject.toml").read_text()
    else:
        words = ["git", "show", f"{version.commit}:pyproject.toml"]
        text = subprocess.check_output(words, cwd=ROOT, text=True)
    project = tomllib.loads(text)["project"]
    interpreter = OLD_PYTHON if project["requires-python"] == ">=3.11" else sys.executable
    allowed = " ".join(project["dependencies"])
    pins = map("==".join, re.findall(r"\b(msgspec|msgpack)>=([\d.]+)", allowed))
    (source / "venv").symlink_to(_environment(interpreter, *sorted(pins), *OTHER_LIBRARIES))
    return source


def todays_source(directory):
    """Make `directory` one like those of `unpack`, with today's program; return it."""
    _link_program(ROOT, directory)
    return directory


def _environment(interpreter, *requirements):
    name = sha256(repr([interpreter, requirements]).encode()).hexdigest()[:16]
    done = ROOT / "build/releases" / f"venv-{name}"
    done.parent.mkdir(parents=True, exist_ok=True)
    with done.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (done / "stamp").exists():
            subprocess.run([interpreter, "-m", "venv", "--without-pip", done], check=True)
            install(done / "bin/python", *requirements)
            (done / "stamp").touch()
    return done


def _mend_commands(source):
    """Make the commands of 0.7.0 run on today's Python, where they crash as released."""
    path = source / "zraft/cli/parameters.py"
    mended = "getattr(function, '__wrapped__', function).__annotations__["
    path.write_text(path.read_text().replace("function.__annotations__[", mended))


def extract(version, directory, *paths):
    """Put only these files and folders of a version into `directory`."""
    words = ["git", "archive", version.commit, *paths]
    untar(subprocess.check_output(words, cwd=ROOT), directory)


def python(source):
    """Return the command that runs Python with the zraft in the directory `source`."""
    own = source / "venv/bin/python"
    interpreter = str(own) if own.exists() else sys.executable
    # -P: the working directory, where today's program lies, is not searched.
    return ("env", f"PYTHONPATH={source}:{source}/supervisor", interpreter, "-P")


def in_batches(lines):
    """Return commands in lists that one process can run: neighbours that only read share one."""
    batches = []
    for line in lines:
        if batches and READ_ONLY.match(line) and READ_ONLY.match(batches[-1][-1]):
            batches[-1].append(line)
        else:
            batches.append([line])
    return batches


def run_in_turn(source, commands, directory, environ):
    """Run commands in one process with the zraft in `source`; return how each has ended."""
    how = {"cwd": directory, "env": environ, "stdin": subprocess.DEVNULL, "text": True}
    if len(commands) == 1:
        words = [*python(source), "-c", COMMAND, *commands[0]]
        return [subprocess.run(words, capture_output=True, check=False, **how)]
    printed = subprocess.check_output([*python(source), "-c", IN_TURN, json.dumps(commands)], **how)
    return [
        subprocess.CompletedProcess(words, *json.loads(line))
        for words, line in zip(commands, printed.splitlines(), strict=True)
    ]


def key_paths(document, path=""):
    """Yield the path of each key of a JSON document, and its schema."""
    if isinstance(document, dict):
        for key, value in document.items():
            yield f"{path} is {value}" if key == "schema" else f"{path}.{key}"
            yield from key_paths(value, f"{path}.{key}")
    elif isinstance(document, list):
        for item in document:
            yield from key_paths(item, path)
