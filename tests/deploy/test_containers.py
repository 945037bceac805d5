"""What the StatefulSet runs, as the first process of namespaces of its own: pods without images."""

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
from zraft.topology.addresses import FIRST_PORT, read_known

pytestmark = [pytest.mark.cluster, pytest.mark.thorough, pytest.mark.needs("namespaces")]

STATEFUL_SET = Path(__file__).parents[2] / "configs" / "deploy" / "kubernetes" / "statefulset.yaml"


class Pod:
    """A pod on a host of its own. Restarted, it has the same disk and perhaps another address."""

    def __init__(self, host: Host) -> None:
        """Read what it runs; it does not run yet."""
        (self._container,) = yaml.safe_load(STATEFUL_SET.read_text())["spec"]["template"]["spec"][
            "containers"
        ]
        self.host = host
        self.name = f"{host.name}.zraft.prod.svc"
        self.volume = host.directory / "state" / "zraft"
        self.volume.mkdir(exist_ok=True)
        self.volume.chmod(0o2775)  # what `fsGroup` makes of a volume
        self._process: subprocess.Popen[str]
        self._first_pid = ""

    def start(self, stack: ExitStack, flags: str = "") -> None:
        """Start its first process, and wait until that has handlers for signals."""
        words = " ".join([*self._container["args"], flags]).replace("$(POD_NAME)", self.host.name)
        words = words.replace("$(POD_NAMESPACE)", "prod")
        assert words.startswith("zraft ")
        line = f"unshare --pid --mount --fork --mount-proc --kill-child {PROGRAM} {words[6:]}"
        self._process = stack.enter_context(self.host.running(line))
        self._first_pid = wait_until("the pod runs", self._find, timeout_ms=20_000)
        if "--hosts" not in flags:
            lock = self.host.cluster_directory() / "supervisor" / "lock"
            wait_until("it serves", lambda: lock.exists() or None, timeout_ms=20_000)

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

    def listens(self, port: int) -> bool:
        """Return whether a port takes connections."""
        with self.host.socket() as connection:
            return connection.connect_ex((self.host.address, port)) == 0

    def wait_for(self, kind: str) -> None:
        """Wait until a probe succeeds."""
        wait_until(kind, lambda: self.probe(kind) == 200 or None, timeout_ms=20_000)

    def _find(self) -> str | None:
        pid = self.host.run("sh -c 'pgrep -P $(pgrep -x unshare || echo 9999) || true'").strip()
        if not pid:
            return None
        caught = self.host.run(f"grep SigCgt /proc/{pid}/status").split()[1]
        return pid if int(caught, 16) >> signal.SIGTERM - 1 & 1 else None


def tell_names(pods: Sequence[Pod]) -> None:
    """Do what the Service does: every pod has a name, wherever it is."""
    names = {f"{pod.name} {pod.host.name}.zraft": pod.host.address for pod in pods}
    for pod in pods:
        pod.host.know(names)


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
        assert [member.host for member in known.members] == [pod.name for pod in pods]


def test_pods_with_a_hosts_file_end_while_they_wait_and_get_ready() -> None:
    """On volumes that anyone may write, as kind, k3s and minikube hand them out."""
    with hosts(2) as machines, ExitStack() as stack:
        pods = a, b = [Pod(host) for host in machines]
        tell_names(pods)
        file = a.host.directory / "hosts.toml"
        file.write_text(a.host.zraft(f"host keys {a.name} {b.name}"))
        for pod in pods:
            pod.volume.chmod(0o777)
            pod.start(stack, f"--hosts {file}")
        assert b.stop() == 0
        b.start(stack, f"--hosts {file}")
        wait_until("b waits", lambda: b.listens(FIRST_PORT) or None, timeout_ms=20_000)
        a.zraft(f"cluster up --hosts {file} --host {a.name}")
        for pod in pods:
            pod.wait_for("readiness")


def test_a_volume_with_short_names_keeps_its_data_after_the_kubelet_opened_it() -> None:
    """Up to 0.4.3 the names had no namespace. The kubelet's change reaches every file."""
    with hosts(2) as machines, ExitStack() as stack:
        pods = a, b = [Pod(host) for host in machines]
        tell_names(pods)
        code = a.host.json("cluster up --host a.zraft")["join"]
        b.host.zraft(f"cluster join {code} --host b.zraft")
        a.host.zraft("kv put color blue")
        for pod in pods:
            pod.host.zraft("cluster down --here")
            pod.host.run(f"chmod -R g+rwXs {pod.volume}")
            pod.start(stack)
        for pod in pods:
            pod.wait_for("readiness")
        assert b.zraft("kv get color")["value"] == "blue"

        def moved() -> bool | None:
            known = read_known(a.host.cluster_directory())
            return [member.host for member in known.members] == [a.name, b.name] or None

        wait_until("the log has the new names", moved, timeout_ms=20_000)


def test_a_cluster_in_the_foreground_of_a_container_logs_like_a_service() -> None:
    with hosts(1) as (host,):
        log = host.directory / "container.log"
        log.touch()
        first = f"unshare --pid --mount --fork --mount-proc --kill-child {PROGRAM}"
        with host.running(f"sh -c 'exec {first} cluster up -n 1 --foreground 2>{log}'"):
            for event in ('"event":"process.ready"', '"event":"election.won"'):
                wait_until(event, lambda e=event: e in log.read_text() or None, timeout_ms=20_000)
