"""The commands in docs/build/store.md work when they are pasted, in order."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.cluster.harness import live_cluster
from tests.support.manual import section

pytestmark = [pytest.mark.cluster, pytest.mark.thorough]

EXAMPLE = re.compile(
    r"^    \$ (.*<<'END'\n(?:.*\n)*?    END|.*)\n((?:    (?!\$ ).*\n)*)", re.MULTILINE
)


def unindented(text):
    return re.sub(r"(?m)^    ", "", text)


def test_each_example_succeeds_and_prints_what_the_manual_shows(tmp_path):
    text = section("build/store.md", "Use the store from the command line", subsections=True)
    examples = EXAMPLE.findall(text)
    assert len(examples) == 31
    script = "".join(f"{unindented(command)}\nprintf '\\0'\n" for command, _ in examples)
    with live_cluster(1) as live:
        path = f"{Path(sys.executable).parent}:{live.environ['PATH']}"
        environ = {**live.environ, "ZRAFT_CLUSTER": live.cluster.name, "PATH": path}
        done = subprocess.run(
            ["bash", "-ec", script], env=environ, cwd=tmp_path, capture_output=True, check=False
        )
    assert done.returncode == 0, done.stderr.decode()
    for (command, shown), printed in zip(examples, done.stdout.decode().split("\0"), strict=False):
        assert not shown or printed == unindented(shown), command
