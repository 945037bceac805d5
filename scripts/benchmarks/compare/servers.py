"""Three nodes that serve etcd's API: etcd's members, or zraft's nodes with their gateways."""

import contextlib
import json
import ssl
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

from scripts.benchmarks.compare.contenders import (
    NODES,
    ROOT,
    STEP_MS,
    Sample,
    environ_of,
    free_addresses,
    sample,
)
from scripts.benchmarks.cpu import cpu_s
from scripts.benchmarks.helper import Helper
from scripts.benchmarks.place import Place, cpu_seconds
from tests.conformance.processes import background, eventually
from tests.support.etcd_server import Answer, Etcd, Refused
from zraft import clock
from zraft.testing.bench.generator import Histogram

PATIENT_MS = 5_000  # an election timeout that a busy machine does not reach


class Servers(NamedTuple):
    """The client URLs and the processes of a cluster."""

    urls: Sequence[str]
    nodes: Sequence[int]
    gateways: Sequence[int] = ()
    is_taking_snapshot: Callable[[], bool] = lambda: False  # etcd's database is its snapshot
    token: str = ""  # of the caller, if authentication is enabled
    tls: ssl.SSLContext | None = None
    json_urls: Sequence[str] = ()  # in the order of `urls`, if those serve only gRPC

    def settle(self) -> None:
        """Wait for the snapshots that earlier loads have begun, which would slow the next one."""
        eventually("the snapshots are written", lambda: not self.is_taking_snapshot())

    def leader(self) -> str:
        """Wait for a leader, and return its URL."""
        return eventually("there is a leader", lambda: next(filter(self._leads, self.urls), None))

    def _leads(self, url: str) -> bool:
        try:
            found = self.call(url, "maintenance/status", {})
        except OSError, Refused:
            return False
        return bool(found.get("leader") == found["header"]["member_id"])

    def revision(self, url: str) -> int:
        """Return the revision that a member has applied."""
        return int(self.call(url, "maintenance/status", {})["header"]["revision"])

    def call(self, url: str, path: str, body: Answer) -> Answer:
        """Send a member a request in JSON."""
        url = (self.json_urls or self.urls)[self.urls.index(url)]
        with contextlib.closing(Etcd(int(url.rpartition(":")[2]), self.tls)) as member:
            return member.call(path, body, self.token)

    def measure(self, load: Callable[[], Histogram], generators: Sequence[int] = ()) -> Sample:
        """Run a load. Its generators are this process and the given ones."""

        def read_clocks() -> tuple[float, ...]:
            generator_s = cpu_s() + cpu_seconds(generators)
            now_s = clock.monotonic_ns() / 1e9
            return now_s, cpu_seconds(self.nodes), generator_s, cpu_seconds(self.gateways)

        before, latencies = read_clocks(), load()
        return sample(latencies, *(b - a for a, b in zip(before, read_clocks(), strict=True)))


Start = Callable[..., contextlib.AbstractContextManager[Servers]]
"""`tls` is a directory with server.pem, server.key and ca.pem. `is_patient` avoids elections."""


@contextlib.contextmanager
def start_zraft(
    place: Place, *, tls: Path | None = None, is_patient: bool = False, source: Path = ROOT
) -> Iterator[Servers]:
    """`source` has the program that runs."""
    settings = {}
    if tls:
        files = {"cert": "server.pem", "key": "server.key", "ca": "ca.pem"}
        settings["etcd"] = {setting: str(tls / name) for setting, name in files.items()}
    if is_patient:
        settings["timing"] = {"election_min_ms": PATIENT_MS - 1000, "election_max_ms": PATIENT_MS}
    words = [str(NODES), str(place.make("gateway") / "cluster"), json.dumps(settings)]
    environ = environ_of(source, place)
    with Helper(
        "scripts.benchmarks.compare.gateway_holder", words, environ, end_ms=STEP_MS
    ) as holder:
        urls, nodes, gateways = json.loads(holder.read_line(STEP_MS))
        yield Servers(urls, nodes, gateways, lambda: json.loads(holder.ask("", timeout_ms=STEP_MS)))


@contextlib.contextmanager
def start_etcd(
    place: Place,
    *,
    tls: Path | None = None,
    is_patient: bool = False,
    advertised: Callable[[str], str] = str,
    is_deployed: bool = False,
) -> Iterator[Servers]:
    """`advertised` turns the address on which a member listens into the one that its peers use.

    If it `is_deployed`, the peers use TLS too, and clients need no certificate.
    """
    addresses, scheme = free_addresses(3 * NODES), "https" if is_deployed else "http"
    # Only with another port for JSON does etcd use its faster gRPC server under TLS.
    json_urls = [f"https://{address}" for address in addresses[2 * NODES :] if is_deployed]
    urls = [f"{'https' if tls else 'http'}://{address}" for address in addresses[:NODES]]
    bound = {f"e{number}": address for number, address in enumerate(addresses[NODES : 2 * NODES])}
    peers = {name: f"{scheme}://{advertised(address)}" for name, address in bound.items()}
    flags = [f"--initial-cluster={','.join(map('='.join, peers.items()))}"]
    if tls:
        flags += [f"--cert-file={tls}/server.pem", f"--key-file={tls}/server.key"]
    if is_deployed:
        flags += [f"--peer-cert-file={tls}/server.pem", f"--peer-key-file={tls}/server.key"]
        flags += [f"--peer-trusted-ca-file={tls}/ca.pem"]
    elif tls:
        flags += [f"--trusted-ca-file={tls}/ca.pem", "--client-cert-auth"]
    if is_patient:
        flags += [f"--election-timeout={PATIENT_MS}"]
    with contextlib.ExitStack() as stack:
        pids = []
        for url, (name, peer) in zip(urls, peers.items(), strict=True):
            directory = place.make("etcd")
            command = ["etcd", f"--name={name}", f"--data-dir={directory}/data", *flags]
            command += [f"--listen-client-urls={url}", f"--advertise-client-urls={url}"]
            command += [f"--listen-peer-urls={scheme}://{bound[name]}"]
            command += [f"--initial-advertise-peer-urls={peer}"]
            if json_urls:
                command += [f"--listen-client-http-urls={json_urls[len(pids)]}"]
            pids.append(stack.enter_context(background(command, directory / "log")).process.pid)
        yield Servers(urls, pids, json_urls=json_urls)


STARTS: dict[str, Start] = {"zraft": start_zraft, "etcd": start_etcd}


def revision(url: str) -> int:
    """Return the revision of a member that needs neither TLS nor a token."""
    return Servers([url], ()).revision(url)
