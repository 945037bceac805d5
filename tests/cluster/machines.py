"""Several hosts on one machine, as users see them: each has an address and a home of its own.

    with machines(3) as (a, b, c):
        a.zraft("cluster", "up", "--host", a.address)

Addresses are like 127.8.15.1, 127.8.15.2 …: nobody else can reach them, and no other test has them.
"""

from __future__ import annotations

import contextlib
import json
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

from tests.cluster.harness import (
    NAME,
    OPEN,
    LiveCluster,
    check_nothing_left,
    end_everything,
    print_last_events,
    wait_until,
)
from tests.cluster.in_process import run_in_process
from tests.support.needs import skip_or_fail
from tests.support.ports import own_address
from zraft.cluster.control import Cluster, Settings, UpSpec

PROGRAM = str(Path(sys.executable).with_name("zraft"))
CODE = re.compile(r"zr1:\S+")


class Machine:
    """A host, and its owner's shell."""

    def __init__(self, base: Path, number: int) -> None:
        skip_or_fail(["linux"])  # for more than one loopback address
        self.in_process = False  # whether `zraft` and `json` run in the test's own process
        self.address = own_address(number)
        self.home = base / f"h{number}"
        run = base / f"r{number}"
        for path in (self.home, run):
            path.mkdir(mode=0o700)
        self.environ = {
            key: value for key, value in os.environ.items() if not key.startswith("ZRAFT_")
        }
        self.environ |= {"ZRAFT_HOME": str(self.home), "XDG_RUNTIME_DIR": str(run)}

    def start(self, *words: str) -> subprocess.Popen[bytes]:
        """Run a command, and do not wait for its end."""
        return subprocess.Popen(
            [PROGRAM, *words],
            env=self.environ,
            cwd=self.home.parent,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
        )

    def zraft(self, *words: str, expect: int = 0) -> str:
        """Run a command to its end; return its output, or what it says when it is to fail."""
        if self.in_process:
            process = run_in_process(words, self.environ, cwd=self.home.parent)
            out, err = process.stdout, process.stderr
        else:
            with self.start(*words) as process:
                try:
                    out, err = process.communicate(timeout=60)
                finally:
                    process.kill()
        assert process.returncode == expect, f"{words}: {out.decode()} {err.decode()}"
        assert b"Traceback" not in err
        return (err if expect else out).decode()

    def json(self, *words: str) -> dict[str, Any]:
        """Run a command with --json and return its document."""
        document: dict[str, Any] = json.loads(self.zraft(*words, "--json"))
        return document

    def invitation(self) -> str:
        """Return a new code."""
        return str(self.json("cluster", "invite")["join"])


@contextlib.contextmanager
def machines(count: int, *, in_process: bool = False) -> Iterator[list[Machine]]:
    """Make hosts without a cluster. Afterwards nothing of them is left."""
    base = Path(tempfile.mkdtemp(prefix="zh"))
    hosts = [Machine(base, number) for number in range(1, count + 1)]
    for host in hosts:
        host.in_process = in_process
    try:
        with contextlib.ExitStack() as on_failure:
            for host in hosts:
                on_failure.callback(print_last_events, host.home / "default")
            yield hosts
            on_failure.pop_all()
    finally:
        for host in hosts:
            end_everything(host.home)
        shutil.rmtree(base, ignore_errors=True)


@contextlib.contextmanager
def service(host: Machine, cluster: Cluster) -> Iterator[None]:
    """Keep a supervisor running on a host, as systemd does after `zraft host install`."""
    before = cluster.supervisor()
    assert before is not None

    def took_over() -> bool | None:
        found = cluster.supervisor()
        return (found is not None and found.pid != before.pid) or None

    words = ["sh", "-c", f'while :; do "{PROGRAM}" host run -C {NAME}; done']
    with subprocess.Popen(words, env=host.environ, process_group=0) as restarter:
        try:
            wait_until("the service has taken over", took_over, timeout_ms=30_000)
            # Only the parent of a process learns which signal ended it.
            cluster.act("restart", [member.name for member in cluster.file.members])
            yield
        finally:
            cluster.close()
            os.killpg(restarter.pid, signal.SIGTERM)


@contextlib.contextmanager
def spread_cluster(
    nodes: int, settings: Settings | None, environ: Mapping[str, str]
) -> Iterator[LiveCluster]:
    """Make the cluster of `live_cluster` with each node on a host of its own.

    With ZRAFT_TEST_SPREAD=1 tests that know nothing of hosts run on several. The test itself is on
    the first one.
    """
    with machines(nodes) as (first, *others):
        for host in (first, *others):
            host.environ |= environ
        spec = UpSpec(name=NAME, settings=settings, transport="tcp", host=first.address)
        up = Cluster.up(spec, first.environ)
        code = first.json("cluster", "invite", "-C", NAME)["join"]
        for other in others:
            other.zraft("cluster", "join", str(code), "-C", NAME, "--host", other.address)
        cluster = Cluster.open(NAME, first.environ)
        OPEN.add(cluster)
        run = Path(first.environ["XDG_RUNTIME_DIR"])
        live = LiveCluster(first.home, run, first.environ, cluster, up)
        for number, other in enumerate(others, 2):
            live.elsewhere[f"n{number}"] = other.home / NAME / f"n{number}"
            live.others.append(Cluster.open(NAME, other.environ))
        OPEN.update(live.others)
        with contextlib.ExitStack() as services:
            for other, seen_there in zip(others, live.others, strict=True):
                services.enter_context(service(other, seen_there))
            live.leader()
            yield live
            live.cluster.down()
        for host in (first, *others):
            check_nothing_left(host.home, Path(host.environ["XDG_RUNTIME_DIR"]))
