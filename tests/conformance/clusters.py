"""Three nodes that serve etcd's API: zraft's, or with ZRAFT_TEST_SERVER=etcd those of real etcd."""

import contextlib
import os
import subprocess
import sys
import tempfile
from abc import ABC, abstractmethod
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import urlsplit

import zraft
from tests.conformance.processes import Background, attempt, background, eventually, output_of
from tests.support.etcd_files import database, with_hash
from tests.support.etcd_server import Etcd, Refused, answers, restore
from tests.support.ports import reserved_ports
from zraft.local import LocalCluster

SERVER_VARIABLE = "ZRAFT_TEST_SERVER"
NODES = ("n1", "n2", "n3")


class Cluster(ABC):
    """The client URLs of the nodes, and faults that last as long as a block."""

    is_zraft: bool
    urls: dict[str, str]

    @property
    def endpoints(self) -> str:
        """All URLs, as etcd's clients take them."""
        return ",".join(self.urls.values())

    def port(self, node: str) -> int:
        port = urlsplit(self.urls[node]).port
        assert port is not None
        return port

    def leader(self) -> str:
        """Wait until a majority names the same leader, and return it."""
        return eventually("there is a leader", self._agreed_leader)

    def followers(self) -> list[str]:
        leader = self.leader()
        return [node for node in NODES if node != leader]

    def wait_until_healthy(self) -> None:
        """Wait until every node answers a linearizable read."""
        eventually("all nodes serve", lambda: all(answers(self.port(node)) for node in NODES))

    @contextlib.contextmanager
    def killed(self, node: str) -> Iterator[None]:
        """SIGKILL a node, and start it again after the block."""
        self._kill(node)
        try:
            yield
        finally:
            self._start(node)
        self.wait_until_healthy()

    @contextlib.contextmanager
    def isolated(self, node: str) -> Iterator[None]:
        """Cut a node off from the others. Clients still reach it."""
        self._isolate(node)
        try:
            eventually(f"{node} knows no leader", lambda: self._status(node).get("leader") is None)
            yield
        finally:
            self._heal()
        self.wait_until_healthy()

    def _status(self, node: str) -> dict:
        with contextlib.closing(Etcd(self.port(node))) as connection:
            return connection.call("maintenance/status", {})

    def _agreed_leader(self) -> str | None:
        ids, votes = {}, []
        for node in NODES:
            with contextlib.suppress(OSError, Refused):
                status = self._status(node)
                ids[node] = status["header"]["member_id"]
                votes.append(status.get("leader"))
        return next((node for node in ids if 2 * votes.count(ids[node]) > len(NODES)), None)

    def require_certificates(self, files: Path) -> None:
        """Restart with TLS, given server.pem, server.key and ca.pem. Only `crash` works then."""
        self.urls = {node: url.replace("http:", "https:") for node, url in self.urls.items()}
        self._use_tls(files)

    def crash(self, node: str) -> None:
        """SIGKILL a node, and start it again."""
        self._kill(node)
        self._start(node)

    @abstractmethod
    def _use_tls(self, files: Path) -> None: ...

    @abstractmethod
    def _kill(self, node: str) -> None: ...

    @abstractmethod
    def _start(self, node: str) -> None: ...

    @abstractmethod
    def _isolate(self, node: str) -> None: ...

    @abstractmethod
    def _heal(self) -> None: ...


class ZraftCluster(Cluster):
    is_zraft = True

    def __init__(self, stack: contextlib.ExitStack, directory: Path, snapshot: Path | None) -> None:
        home = stack.enter_context(tempfile.TemporaryDirectory(prefix="zc", dir="/tmp"))
        environ = {**os.environ, "ZRAFT_HOME": home, "XDG_RUNTIME_DIR": home}  # short: for sockets
        if snapshot is not None:
            _restore_zraft(snapshot, directory / "zraft", environ)
        self._cluster: LocalCluster = stack.enter_context(
            zraft.start(etcd=True, directory=directory / "zraft", environ=environ)
        )
        self.urls = dict(zip(NODES, self._cluster.etcd_urls, strict=True))
        self._environ = environ

    def admit_all_users(self) -> None:
        """Serve clients under another uid without credentials, as etcd does."""
        self._change("--etcd-insecure")

    def _use_tls(self, files: Path) -> None:
        server = f"--etcd-cert={files}/server.pem", f"--etcd-key={files}/server.key"
        self._change(*server, f"--etcd-ca={files}/ca.pem")

    def _change(self, *flags: str) -> None:
        command = [sys.executable, "-m", "zraft", "cluster", "up", "-C", self._cluster.name]
        output_of([*command, *flags], env=self._environ)

    def _kill(self, node: str) -> None:
        self._cluster.kill(node)

    def _start(self, node: str) -> None:
        self._cluster.restart(node)

    def _isolate(self, node: str) -> None:
        self._cluster.partition(node)

    def _heal(self) -> None:
        self._cluster.heal()


def _restore_zraft(snapshot: Path, directory: Path, environ: dict[str, str]) -> None:
    """Leave a stopped cluster in `directory`, for a start that ends with this process."""
    program = [sys.executable, "-m", "zraft", "-C", "restored"]
    words = ["backup", "restore", snapshot, "--yes", f"--nodes={len(NODES)}", f"--dir={directory}"]
    try:
        output_of([*program, *words], env=environ)
    finally:
        attempt([*program, "cluster", "down"], env=environ)


class RestoredCluster(ZraftCluster):
    """It always begins with a snapshot, so its revisions and log indices are large."""

    def __init__(self, stack: contextlib.ExitStack, directory: Path, snapshot: Path | None) -> None:
        if snapshot is None:
            snapshot = directory / "empty.db"
            snapshot.write_bytes(with_hash(database()))
        super().__init__(stack, directory, snapshot)


class EtcdCluster(Cluster):
    is_zraft = False

    def __init__(self, stack: contextlib.ExitStack, directory: Path, snapshot: Path | None) -> None:
        first = stack.enter_context(reserved_ports())
        self._stack, self._directory = stack, directory
        self.urls = {node: _url(port) for port, node in enumerate(NODES, first)}
        self._advertised = {node: port for port, node in enumerate(NODES, first + 10)}
        self._actual = {node: port for port, node in enumerate(NODES, first + 20)}
        relay = [sys.executable, str(Path(__file__).with_name("relay.py"))]
        relay += [f"{self._advertised[node]}:{self._actual[node]}" for node in NODES]
        self._relay = stack.enter_context(
            background(relay, directory / "relay.log", stdin=subprocess.PIPE, bufsize=0)
        )
        self._heal()  # returns when the relay listens
        self._tls: list[str] = []
        self._members: dict[str, Background] = {}
        for node in NODES:
            if snapshot is not None:
                restore(snapshot, self._identity(node))
            self._start(node)

    def _kill(self, node: str) -> None:
        self._members[node].kill()

    def _use_tls(self, files: Path) -> None:
        self._tls = [f"--cert-file={files}/server.pem", f"--key-file={files}/server.key"]
        self._tls += [f"--trusted-ca-file={files}/ca.pem", "--client-cert-auth"]
        for node in NODES:
            self.crash(node)

    def _identity(self, node: str) -> list[str]:
        """Return the flags that a start and a restore have in common."""
        members = ",".join(f"{name}={_url(port)}" for name, port in self._advertised.items())
        return [
            f"--name={node}",
            f"--data-dir={self._directory / node}",
            f"--initial-advertise-peer-urls={_url(self._advertised[node])}",
            f"--initial-cluster={members}",
        ]

    def _start(self, node: str) -> None:
        command = ["etcd", *self._identity(node), "--pre-vote"]  # the default since 3.5
        command += [f"--{kind}-client-urls={self.urls[node]}" for kind in ("listen", "advertise")]
        command += [f"--listen-peer-urls={_url(self._actual[node])}", *self._tls]
        log = self._directory / f"{node}.log"
        self._members[node] = self._stack.enter_context(background(command, log))

    def _isolate(self, node: str) -> None:
        self._tell_relay(self._advertised[node])

    def _heal(self) -> None:
        self._tell_relay(0)

    def _tell_relay(self, port: int) -> None:
        relay, echo = self._relay, f"isolated {port}\n"
        before = relay.output().count(echo)
        relay.process.stdin.write(b"%d\n" % port)
        relay.wait_for("the relay answered", lambda: relay.output().count(echo) > before)


def _url(port: int) -> str:
    return f"http://127.0.0.1:{port}"


SERVERS = {"zraft": ZraftCluster, "restored": RestoredCluster, "etcd": EtcdCluster}


@contextlib.contextmanager
def open_cluster(
    directory: Path, *, server: str | None = None, snapshot: Path | None = None
) -> Iterator[Cluster]:
    """Run a new cluster with its data and logs in `directory`: empty, or from a snapshot."""
    server = server or os.environ.get(SERVER_VARIABLE, "zraft")
    with contextlib.ExitStack() as stack:
        cluster = SERVERS[server](stack, directory, snapshot)
        cluster.wait_until_healthy()
        yield cluster
