"""Three hosts over tcp that run an application in its own environment."""

import json
import os
import re
import subprocess
from contextlib import contextmanager

from tests.hosts.network import hosts
from tests.support.shops import STEADY, WAIT_S

JOIN_CODE = re.compile(r"zr1:\S+")  # each release prints another command around it


class Fleet:
    """Each host imports its own copy of the application, although they share a disk."""

    def __init__(self, made, python):
        self.hosts = made
        self.python = python
        for host in made:
            self.use_zraft(host)

    def use_zraft(self, host, source=None):
        """Let a host's commands use the release in `source`, or else today's zraft."""
        path = [host.directory, *([source, source / "supervisor"] if source else [])]
        host.environ["PYTHONPATH"] = os.pathsep.join(map(str, path))

    def install(self, files):
        for host in self.hosts:
            for name, text in files.items():
                (host.directory / name).parent.mkdir(exist_ok=True)
                (host.directory / name).write_text(text)

    def run(self, host, line):
        return host.run(self._command(line), timeout_s=WAIT_S)

    def refusal(self, host, line):
        with host.running(self._command(line), stderr=subprocess.PIPE) as process:
            _, error = process.communicate(timeout=WAIT_S)
        assert process.returncode == 78, error
        return error

    def _command(self, line):
        return f"{self.python} -P -m zraft {line} --timeout 200s"

    def call(self, host, method):
        return json.loads(self.run(host, f"call Shop.{method}"))

    def form(self, name):
        first, *others = self.hosts
        printed = self.run(first, f"cluster up --host {first.address} --object {name}")
        for host in others:
            self.run(host, f"cluster join {JOIN_CODE.search(printed)[0]}")


@contextmanager
def three_hosts(python):
    with hosts(3, STEADY) as made:
        yield Fleet(made, python)
