"""Takes the commands of a recipe out of the manual, and runs them word for word on several hosts.

To add a recipe:

1. Write it under a heading of its own in docs/operate. A command is an indented line with the
   prompt of its machine, `a$` to `e$`. The lines after it are sample output, which is not compared.
   A command must exit with 0, unless its sample begins with `error[CODE]`, which it must then
   print, or its line ends with `# exit N`.
2. Write a test in this directory, marked `cluster` and `slow`, that causes the symptom, runs the
   recipe, and checks what the page says is lost and kept:

       with three_hosts() as site:            # n1 on a, n2 on b, n3 on c; d and e are empty
           site.a.sh("zraft kv put hello world")
           site.c.power_off()
           said = site.run(recipe("Replace a lost host"))     # the output of each command
           assert site.d.sh("zraft kv get hello") == "world\\n"

   A recipe is a list: slice it to do something between two steps. `empty_hosts` has no cluster.

Commands go to bash, in the home of their machine, with `~/.local/state/zraft` as on a real one.
Only what differs from one site to the next is replaced:

    10.77.0.1 to 10.77.0.5   the loopback addresses of a to e
    10.78.0.1 to 10.78.0.5   a second address of each, for machines that move
    zr1:…                    the join code that a command printed last
    zh1:…                    the host code that a command printed last
    scp                      `scp -r b:FILE .` and `scp FILE b:` copy between the homes

A cluster costs seconds of CPU, so let one test run several recipes in a row.
"""

from __future__ import annotations

import contextlib
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import NamedTuple

from tests.cluster.harness import end_everything, print_last_events, processes_of, wait_until
from tests.cluster.machines import CODE, PROGRAM, Machine
from tests.support import manual
from tests.support.ports import own_address
from zraft import Cluster

ROOT = Path(__file__).parents[2]
HOSTS = "abcde"
COMMAND_S = 100
PATIENT = "ZRAFT_TIMING_ELECTION_MIN_MS=500 ZRAFT_TIMING_ELECTION_MAX_MS=1000"
"""Timeouts for nodes that share few cores with other tests."""
STEP = re.compile(rf"^ {{4,}}([{HOSTS}])\$ (.*)\n(?: {{4,}}(error\[\w+\]))?", re.MULTILINE)
SCP = rf"""scp() {{
    local word words=()
    for word; do
        [[ $word = [{HOSTS}]:* ]] && word=$HOME/../${{word:0:1}}/${{word:2}}
        words+=("$word")
    done
    cp -p "${{words[@]}}"
}}"""


class Step(NamedTuple):
    """A command of a recipe, and how it ends."""

    host: str
    command: str
    exit_code: int | None = 0  # None: any but 0
    error: str = ""


def recipe(heading: str) -> list[Step]:
    """Return the commands under a heading, which only one page may have with such commands."""
    pages = [f"operate/{path.name}" for path in manual.DOCS.glob("operate/*.md")]
    texts = [manual.section(one, heading) for one in pages if f"# {heading}\n" in manual.read(one)]
    found = [*filter(None, map(STEP.findall, texts))]
    assert len(found) == 1, f"{len(found)} recipes under {heading!r}"
    steps = []
    for host, command, error in found[0]:
        stated = re.search(r"# exit (\d+)$", command)
        steps.append(Step(host, command, int(stated[1]) if stated else None if error else 0, error))
    return steps


class Host(Machine):
    """A machine of the manual. `home` holds its clusters; `files` is its owner's home directory."""

    def __init__(self, site: Site, base: Path, letter: str) -> None:
        number = HOSTS.index(letter) + 1
        super().__init__(base, number)
        self._site = site
        self.new_address = own_address(100 + number)
        self.files = base / letter
        self.home = self.files / ".local/state/zraft"
        self.home.mkdir(mode=0o700, parents=True)
        self.environ |= {
            "HOME": str(self.files),
            "ZRAFT_HOME": str(self.home),
            "XDG_CONFIG_HOME": str(self.files / ".config"),
            "PATH": f"{Path(PROGRAM).parent}:{os.environ['PATH']}",
            "no_proxy": "*",
        }

    def sh(self, command: str, *, expect: int | None = 0) -> str:
        """Run a line as the manual would write it; return all that it printed.

        `expect` is its exit code; None stands for any but 0.
        """
        line = self._site.localized(command)
        with (
            tempfile.TemporaryFile("w+") as output,
            subprocess.Popen(
                ["bash", "-o", "pipefail", "-c", f"{SCP}\n{line}"],
                env=self.environ,
                cwd=self.files,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                process_group=0,
            ) as shell,
        ):
            try:
                shell.wait(COMMAND_S)
            finally:
                if shell.returncode is None:
                    os.killpg(shell.pid, signal.SIGKILL)
                output.seek(0)
                said = output.read()
                sys.stderr.write(f"{self.files.name}$ {line}\n{said}")  # shown after a failure
        assert shell.returncode != 0 if expect is None else shell.returncode == expect, said
        assert "Traceback" not in said
        if code := CODE.search(said):
            self._site.code = code[0]
        if code := re.search(r"zh1:[^\s']+", said):
            self._site.host_code = code[0]
        return said

    def wait_until_missed(self, name: str) -> None:
        """Wait until the leader misses a node. Before that, it refuses `join --replace` at once."""

        def is_missed() -> bool | None:
            for status in filter(None, cluster.statuses().values()):
                if status.role == "leader":
                    (peer,) = (one for one in status.peers if one.name == name)
                    return (peer.contact_ms or 0) >= status.election_max_ms or None
            return None

        with contextlib.closing(Cluster.open("default", self.environ)) as cluster:
            wait_until(f"the leader misses {name}", is_missed, timeout_ms=30_000)

    def power_off(self) -> None:
        """Kill all its processes. Its files stay."""

        def dead() -> bool | None:
            end_everything(self.home)
            return not processes_of(self.home) or None

        wait_until(f"{self.files.name} is off", dead, timeout_ms=10_000)


class Site:
    """The machines a to e."""

    def __init__(self, base: Path) -> None:
        self.code = self.host_code = ""
        self.hosts = {letter: Host(self, base, letter) for letter in HOSTS}
        self.a, self.b, self.c, self.d, self.e = self.hosts.values()

    def localized(self, command: str) -> str:
        """Return a command of the manual with the addresses and the join code of this site."""
        for number, host in enumerate(self.hosts.values(), 1):
            command = command.replace(f"10.77.0.{number}", host.address)
            command = command.replace(f"10.78.0.{number}", host.new_address)
        command = re.sub(r"zh1:\S*…", self.host_code, command)
        return re.sub(r"zr1:\S*…", self.code, command)

    def run(self, steps: Iterable[Step]) -> list[str]:
        """Run steps, each on its machine; return what each printed."""
        outputs = []
        for step in steps:
            outputs.append(self.hosts[step.host].sh(step.command, expect=step.exit_code))
            assert step.error in outputs[-1]
        return outputs


@contextlib.contextmanager
def empty_hosts() -> Iterator[Site]:
    """Make the machines, without a cluster. Afterwards nothing of them is left."""
    base = Path(tempfile.mkdtemp(prefix="zb"))
    site = Site(base)
    try:
        with contextlib.ExitStack() as on_failure:
            for host in site.hosts.values():
                on_failure.callback(print_last_events, host.home / "default")
            yield site
            on_failure.pop_all()
    finally:
        for host in site.hosts.values():
            host.power_off()
        shutil.rmtree(base, ignore_errors=True)


@contextlib.contextmanager
def three_hosts(flags: str = "", *, variables: str = "", http: bool = False) -> Iterator[Site]:
    """Make the cluster of the manual: n1 on a, n2 on b, n3 on c.

    `flags` and `variables`, such as "ZRAFT_READS_LEASE=1", go to `cluster up`.
    """
    web = "" if http else "--http off"
    with empty_hosts() as site:
        site.a.sh(f"{PATIENT} {variables} zraft cluster up --host 10.77.0.1 {web} {flags}")
        site.b.sh("zraft cluster join zr1:… --host 10.77.0.2")
        site.c.sh("zraft cluster join zr1:… --host 10.77.0.3")
        yield site
