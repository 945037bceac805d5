"""kube-apiserver and kube-controller-manager. There is no kubelet, so pods stay pending."""

import contextlib
import json
import secrets
import ssl
from collections.abc import Iterator
from http.client import HTTPSConnection
from pathlib import Path
from typing import Any

from tests.conformance.etcdctl import environment
from tests.conformance.processes import TIMEOUT_S, Background, background, output_of
from tests.support.ports import reserved_ports

HOST = "127.0.0.1"
START_TIMEOUT_S = 300
EVENT_TTL_S = 10
COMPACTION_INTERVAL_S = 20
UNCACHED = "secrets"  # lists and watches of this resource go to the storage itself
SCALE_VARIABLE = "ZRAFT_TEST_SCALE"  # a factor for the numbers of objects in the check of size

Json = dict[str, Any]


class Kubernetes:
    """A control plane, and two ways to talk to it: kubectl, and plain requests."""

    def __init__(self, directory: Path, port: int) -> None:
        self.programs: list[Background] = []
        self._directory, self._port = directory, port
        self._token = secrets.token_hex()
        self._certificate = directory / "apiserver.crt"  # kube-apiserver makes it
        self._kubeconfig = directory / "kubeconfig"

    def kubectl(self, *words: str, stdin: str = "") -> str:
        """Run a command that must succeed."""
        command = ["kubectl", f"--kubeconfig={self._kubeconfig}"]
        command += [f"--cache-dir={self._directory / 'cache'}", *words]
        return output_of(command, stdin=stdin, env=environment()).strip()

    def request(self, method: str, path: str, body: Json | None = None) -> tuple[int, str]:
        """Return the status and the body of the answer."""
        with self._sent(method, path, body) as connection:
            response = connection.getresponse()
            return response.status, response.read().decode()

    def call(self, method: str, path: str, body: Json | None = None) -> Json:
        """Send a request that must succeed."""
        status, text = self.request(method, path, body)
        assert status < 300, f"{method} {path}: {status} {text}"
        return json.loads(text)

    @contextlib.contextmanager
    def watch(self, path: str, version: str) -> Iterator[Iterator[Json]]:
        """Yield the events after a resource version."""
        with self._sent("GET", f"{path}?watch=true&resourceVersion={version}") as connection:
            yield map(json.loads, connection.getresponse())

    @contextlib.contextmanager
    def connect(self) -> Iterator[HTTPSConnection]:
        """Open a connection for any number of requests."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.load_verify_locations(self._certificate)
        connection = HTTPSConnection(HOST, self._port, timeout=TIMEOUT_S, context=context)
        with contextlib.closing(connection):
            connection.connect()
            yield connection

    def send(self, connection: HTTPSConnection, method: str, path: str, body: Json | None) -> None:
        """Send a request, and leave its answer unread."""
        headers = {"Authorization": f"Bearer {self._token}", "Content-Type": "application/json"}
        connection.request(method, path, body and json.dumps(body), headers)

    @contextlib.contextmanager
    def _sent(self, method: str, path: str, body: Json | None = None) -> Iterator[HTTPSConnection]:
        with self.connect() as connection:
            self.send(connection, method, path, body)
            yield connection

    def is_ready(self) -> bool:
        try:
            return self.request("GET", "/readyz")[0] == 200
        except OSError:
            return False

    @contextlib.contextmanager
    def server(self, endpoints: str, *flags: str) -> Iterator[None]:
        """Run kube-apiserver from the moment that it is ready. It may run again afterwards."""
        with contextlib.ExitStack() as stack:
            server = self._run(stack, "kube-apiserver", [*self._server_flags(endpoints), *flags])
            server.wait_for("it is ready", self.is_ready, timeout_s=START_TIMEOUT_S)
            yield

    def start(self, stack: contextlib.ExitStack, endpoints: str) -> None:
        """Start both programs, and wait until the controllers work."""
        self._write_kubeconfig()
        flags = [f"--etcd-compaction-interval={COMPACTION_INTERVAL_S}s"]
        flags += [f"--event-ttl={EVENT_TTL_S}s", f"--watch-cache-sizes={UNCACHED}#0"]
        stack.enter_context(self.server(endpoints, *flags))
        flags = [f"--kubeconfig={self._kubeconfig}", "--secure-port=0"]  # 0: it does not listen
        flags += ["--controllers=deployment,replicaset,serviceaccount,garbagecollector"]
        # Requests to an isolated node hang, and a few in a row would cost it its leadership.
        flags += ["--leader-elect-lease-duration=90s", "--leader-elect-renew-deadline=60s"]
        manager = self._run(stack, "kube-controller-manager", flags)
        account = "/api/v1/namespaces/default/serviceaccounts/default"
        manager.wait_for("it works", lambda: self.request("GET", account)[0] == 200)

    def _run(self, stack: contextlib.ExitStack, name: str, flags: list[str]) -> Background:
        log = self._directory / f"{name}.log"
        self.programs.append(
            stack.enter_context(background([name, *flags], log, env=environment()))
        )
        return self.programs[-1]

    def _server_flags(self, endpoints: str) -> list[str]:
        key, tokens = self._directory / "accounts.key", self._directory / "tokens.csv"
        if not key.exists():
            output_of(["openssl", "genrsa", "-out", key, "2048"])
        tokens.write_text(f"{self._token},admin,admin,system:masters\n")
        return [
            f"--etcd-servers={endpoints}",
            f"--bind-address={HOST}",
            f"--advertise-address={HOST}",
            "--endpoint-reconciler-type=none",  # the default one rejects a loopback address
            f"--secure-port={self._port}",
            f"--cert-dir={self._directory}",
            f"--token-auth-file={tokens}",
            "--authorization-mode=RBAC",
            f"--service-account-issuer=https://{HOST}:{self._port}",
            f"--service-account-key-file={key}",
            f"--service-account-signing-key-file={key}",
            "--service-cluster-ip-range=10.0.0.0/24",
        ]

    def _write_kubeconfig(self) -> None:
        server = f"https://{HOST}:{self._port}"
        cluster = {"server": server, "certificate-authority": str(self._certificate)}
        config = {
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "admin", "user": {"token": self._token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "admin"}}],
            "current-context": "test",
        }
        self._kubeconfig.write_text(json.dumps(config))


@contextlib.contextmanager
def new_kubernetes(directory: Path) -> Iterator[Kubernetes]:
    """Reserve a port for a control plane, and start nothing."""
    with reserved_ports() as port:
        yield Kubernetes(directory, port)


@contextlib.contextmanager
def open_kubernetes(endpoints: str, directory: Path) -> Iterator[Kubernetes]:
    """Run a control plane that stores its objects at these endpoints."""
    with new_kubernetes(directory) as kubernetes, contextlib.ExitStack() as stack:
        kubernetes.start(stack, endpoints)
        yield kubernetes
