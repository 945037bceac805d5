"""Runs containers as plain processes, so that tests can play the shipped files without Docker.

A host's name becomes a loopback address, an image a directory on the PYTHONPATH, and the path of a
mount its source. Users, read-only roots and networks are not modelled.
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
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from tests.cluster.harness import end_everything
from tests.cluster.machines import PROGRAM, Machine, machines
from tests.deploy.playing import STEADY

HOSTS = ("zraft-0", "zraft-1", "zraft-2")
ALL_HOSTS = (*HOSTS, "zraft-3", "zraft-4")  # after scaling up
TIMEOUT_MS = 300_000
_HOST_NAME = re.compile(r"\b(zraft-\d)\b(\.zraft\.default\.svc)?")


class Container(NamedTuple):
    """What a platform asks for. `mounts` has the source of each path inside."""

    image: str
    args: list[str]
    env: dict[str, str]
    mounts: dict[str, Path]
    workdir: str = ""


class Failed(Exception):
    """A command has exited with an error."""


class Engine:
    """Containers by their names. Only the hosts have a volume, which is their machine's home."""

    def __init__(self, hosts: list[Machine]) -> None:
        self.hosts = dict(zip(ALL_HOSTS, hosts, strict=True))
        self.base = hosts[0].home.parent
        self.images: dict[str, Path] = {}
        self.containers: dict[str, Container] = {}
        self.ipv6_ports: dict[str, int] = {}  # for probes: loopback has only one such address
        self.last_stderr = ""
        self._processes: dict[str, subprocess.Popen[bytes]] = {}
        self._tmp: dict[str, Path] = {}

    def start(self, name: str, container: Container) -> None:
        self._create(name, container)
        with self.log(name).open("ab") as log:
            self._processes[name] = subprocess.Popen(
                **self._inside(name, container.args), stdout=log, stderr=log, process_group=0
            )

    def remove(self, name: str) -> None:
        """Stop a container, if it runs. A host stops its node first, as PID 1 would."""
        if name in self._processes:
            if name in self.hosts and (self.hosts[name].home / "default/cluster.toml").exists():
                self.exec(name, ["zraft", "cluster", "down", "--here"])
            self._kill(name)

    def run(self, container: Container) -> bytes:
        """Run a new container to its end."""
        self._create("job", container)
        try:
            return self.exec("job", container.args)
        finally:
            del self.containers["job"]

    def exec(self, name: str, words: list[str], stdin: bytes = b"") -> bytes:
        done = subprocess.run(
            **self._inside(name, words),
            input=stdin,
            capture_output=True,
            timeout=TIMEOUT_MS / 1000,
            check=False,
        )
        self.last_stderr = done.stderr.decode()
        if done.returncode:
            raise Failed(f"{' '.join(words)}: exit {done.returncode}: {self.last_stderr}")
        return done.stdout

    def delete_volume(self, name: str) -> None:
        assert name not in self.containers, "the volume is in use"
        for cluster in "default", "rescued":
            with contextlib.suppress(FileNotFoundError):
                shutil.rmtree(self.hosts[name].home / cluster)
        (self.hosts[name].home / "rescued.zbak").unlink(missing_ok=True)

    def log(self, name: str) -> Path:
        return self.base / f"{name}.log"

    def with_addresses(self, text: str) -> str:
        return _HOST_NAME.sub(lambda name: self.hosts[name[1]].address, text)

    def close(self) -> None:
        for name in [*self._processes]:
            self._kill(name)
            sys.stdout.write(f"{name}: {self.log(name).read_text()[-3000:]}\n")  # for a failure

    def _create(self, name: str, container: Container) -> None:
        assert name not in self.containers
        if container.image.rpartition("/")[2] not in self.images:
            raise Failed(f"{container.image} cannot be pulled")
        self.containers[name] = container
        self._tmp[name] = Path(tempfile.mkdtemp(dir=self.base))

    def _kill(self, name: str) -> None:
        del self.containers[name]
        with self._processes.pop(name) as process:
            os.killpg(process.pid, signal.SIGKILL)
        if name in self.hosts:
            end_everything(self.hosts[name].home)

    def _inside(self, name: str, words: list[str]) -> dict:
        """Return the arguments with which `subprocess` runs a command in a container."""
        container, tmp = self.containers[name], str(self._tmp[name])
        places = {"/tmp": tmp, **container.mounts}
        if name in self.hosts:
            environ = self.hosts[name].environ | STEADY
            places |= dict.fromkeys(("0.0.0.0", "127.0.0.1"), self.hosts[name].address)
            places["/var/lib/zraft"] = self.hosts[name].home
            if self.ipv6_ports:
                places["[::]:21099"] = f"[::1]:{self.ipv6_ports[name]}"
        else:
            environ = self.hosts[HOSTS[0]].environ | {"ZRAFT_HOME": tmp, "XDG_RUNTIME_DIR": tmp}
        place = re.compile("|".join(map(re.escape, places)))

        def outside(text: str) -> str:
            return place.sub(lambda found: str(places[found[0]]), self.with_addresses(text))

        environ |= {key: outside(value) for key, value in container.env.items()}
        environ["PYTHONPATH"] = str(self.images[container.image.rpartition("/")[2]])
        environ["PATH"] = f"{Path(PROGRAM).parent}:{environ['PATH']}"
        cwd = outside(container.workdir or "/tmp")
        return {"args": [*map(outside, words)], "env": environ, "cwd": cwd}


@contextlib.contextmanager
def new_engine() -> Iterator[Engine]:
    with machines(len(ALL_HOSTS)) as hosts, contextlib.closing(Engine(hosts)) as engine:
        yield engine
