"""What the StatefulSet runs, as the first process of namespaces of its own: pods without images."""

from __future__ import annotations

import json
import signal
import subprocess
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest
import yaml

from tests.cluster.harness import wait_until
from tests.hosts.network import PROGRAM, Host, hosts
from zraft.addresses import read_known

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.slow,
    pytest.mark.needs("namespaces"),
    pytest.mark.thorough,
]

STATEFUL_SET = Path(__file__).parents[2] / "configs" / "deploy" / "kubernetes" / "statefulset.yaml"


class Pod:
    """A pod on a host of its own. Restarted, it has the same disk and perhaps another address."""

    def __init__(self, host: Host) -> None:
        """Read what it runs; it does not run yet."""
        (self._container,) = yaml.safe_load(STATEFUL_SET.read_text())["spec"]["template"]["spec"][
            "containers"
        ]
        self.host = host
        for volume in ("state", "run"):
            (host.directory / volume).chmod(0o2777)  # what `fsGroup` makes of a volume
        self._process: subprocess.Popen[str]
        self._first_pid = ""

    def start(self, stack: ExitStack) -> None:
        """Start its first process, and wait until that serves."""
        words = " ".join(self._container["args"]).replace("$(POD_NAME)", self.host.name)
        assert words.startswith("zraft ")
        line = f"unshare --pid --mount --fork --mount-proc --kill-child {PROGRAM} {words[6:]}"
        self._process = stack.enter_context(self.host.running(line))
        self._first_pid = wait_until("the pod runs", self._find, timeout_ms=20_000)

    def stop(self) -> int:
        """Ask the first process to end, as a kubelet does; return its exit code."""
        self.host.run(f"kill -{signal.SIGTERM.value} {self._first_pid}")
        return self._process.wait(60)

    def zraft(self, line: str) -> dict[str, Any]:
        """Run a command inside, as `kubectl exec` does."""
        enter = f"nsenter --target {self._first_pid} --pid --mount"
        document: dict[str, Any] = json.loads(self.host.run(f"{enter} {PROGRAM} {line} --json"))
        return document

    def probe(self, kind: str) -> int:
        """Ask what a kubelet asks; return the status, 0 if nobody answers."""
        probe = self._container[f"{kind}Probe"]["httpGet"]
        ports = {port["name"]: port["containerPort"] for port in self._container["ports"]}
        with self.host.socket() as connection:
            try:
                connection.connect((self.host.address, ports[probe["port"]]))
            except ConnectionRefusedError:
                return 0
            connection.sendall(f"GET {probe['path']} HTTP/1.0\r\n\r\n".encode())
            return int(connection.recv(64).split()[1])

    def wait_for(self, kind: str) -> None:
        """Wait until a probe succeeds."""
        wait_until(kind, lambda: self.probe(kind) == 200 or None, timeout_ms=20_000)

    def _find(self) -> str | None:
        return self.host.run("sh -c 'pgrep -f [z]raft_supervisor || true'").strip() or None


def tell_names(pods: Sequence[Pod]) -> None:
    """Do what the Service does: every pod has a name, wherever it is."""
    for pod in pods:
        pod.host.know({f"{other.host.name}.zraft": other.host.address for other in pods})


def test_three_pods_are_a_cluster_and_may_move() -> None:
    """One creates it, two join; a pod stops in order and comes back at another address."""
    with hosts(3) as machines, ExitStack() as stack:
        pods = a, b, c = [Pod(host) for host in machines]
        tell_names(pods)
        for pod in pods:
            pod.start(stack)
        code = a.zraft("cluster up")["join"]
        for pod in (b, c):
            pod.zraft(f"cluster join {code}")
        for pod in pods:
            pod.wait_for("liveness")
            pod.wait_for("readiness")

        a.zraft("kv put color blue")
        assert a.stop() == 0
        b.zraft("kv put color green")
        a.host.move("10.77.0.9")
        tell_names(pods)
        a.start(stack)
        a.wait_for("readiness")
        assert a.zraft("kv get color")["value"] == "green"

        for number, pod in enumerate(pods):
            assert pod.stop() == 0
            pod.host.move(f"10.77.0.{20 + number}")
        tell_names(pods)
        for pod in pods:
            pod.start(stack)
        for pod in pods:
            pod.wait_for("readiness")
        known = read_known(a.host.cluster_directory())
        assert known is not None
        assert [member.host for member in known.members] == ["a.zraft", "b.zraft", "c.zraft"]
