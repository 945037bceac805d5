"""Follows a page of the manual as its reader would: saves its listings, and types its commands.

A listing whose first line is `# NAME.py` is saved, or with `, continued` appended; a diff is
applied. Each prompt (`$`, `a$` …) is a terminal that keeps its variables. A command must succeed,
unless its comment begins with "fails". It must print the lines below it, where `…` stands for any
text. Numbers may differ, except in the output of `python`.
"""

from __future__ import annotations

import contextlib
import os
import re
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

from tests.cluster.machines import CODE

STEP = re.compile(
    r"^```(?P<kind>\w+)\n# (?P<file>\w+\.py)(?P<continued>, continued)?\n(?P<code>(?s:.*?))^```"
    r"|^    (?P<terminal>\w?)\$ (?P<command>.*)\n(?P<sample>(?:    (?!\w?\$ ).*\n)*)",
    re.MULTILINE,
)


class Reader:
    """A user with an empty directory, outside the checkout."""

    def __init__(self, base: Path) -> None:
        self._base = base
        self._join_code = ""
        self.directory = base / "work"
        self.directory.mkdir()
        self.environ = {
            name: value
            for name, value in os.environ.items()
            if not name.startswith(("ZRAFT_", "PYTEST_", "PYTHONPATH", "ETCDCTL_"))
        }
        self.environ |= {
            "ZRAFT_HOME": str(base / "state"),
            "XDG_RUNTIME_DIR": str(base),
            "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
        }

    def follow(self, text: str) -> str:
        """Do all that a text says; return what its commands printed."""
        outputs = []
        for step in STEP.finditer(text):
            if step["file"]:
                self._save(step)
                continue
            outputs.append(self.type(step["command"], step["terminal"]))
            for line in step["sample"].splitlines():
                pattern = re.escape(line.strip()).replace("…", ".*")
                if not step["command"].startswith("python "):
                    pattern = re.sub(r"\d+", r"\\d+", pattern)
                assert re.search(pattern, outputs[-1]), f"{step['command']} did not print {line}"
        assert outputs, "the text has no commands"
        return "".join(outputs)

    def type(self, command: str, terminal: str = "") -> str:
        """Run a command; return what it printed."""
        variables = self._base / f"terminal-{terminal}"
        variables.touch()
        line = command.replace("zr1:…", self._join_code)
        done = subprocess.run(
            ["bash", "-c", f". {variables}; trap 'export -p > {variables}' EXIT; {line}"],
            cwd=self.directory,
            env=self.environ,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            check=False,
        )
        sys.stderr.write(f"{terminal}$ {line}\n{done.stdout}")  # shown after a failure
        assert bool(done.returncode) == ("# fails" in command), command
        if code := CODE.search(done.stdout):
            self._join_code = code[0]
        return done.stdout

    def _save(self, listing: re.Match[str]) -> None:
        path, code = self.directory / listing["file"], listing["code"]
        if listing["kind"] == "diff":
            old, new = ("".join(re.findall(rf"(?m)^[{sign}](.*\n)", code)) for sign in "-+")
            assert path.read_text().count(old) == 1
            code = path.read_text().replace(old, new)
        elif listing["continued"]:
            code = path.read_text() + code
        path.write_text(code)


@contextlib.contextmanager
def new_reader() -> Iterator[Reader]:
    """Give a reader, and remove its files afterwards. Their path is short enough for sockets."""
    with tempfile.TemporaryDirectory(prefix="zraft-", ignore_cleanup_errors=True) as base:
        yield Reader(Path(base))
