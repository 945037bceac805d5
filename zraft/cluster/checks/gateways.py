"""The etcd gateways of a cluster: the rules for their settings, and finding their processes.

`cluster up` applies the rules before it records the settings. Each gateway applies them again,
because the cluster file can be edited.
"""

import os
from collections.abc import Iterable, Mapping
from importlib.util import find_spec
from pathlib import Path
from urllib.parse import urlsplit

from msgspec.structs import replace

from zraft import clock
from zraft.advice import Advisor, Text, quoted, suggest
from zraft.config import BUILT_IN_MACHINE, Config, Etcd
from zraft.errors import EXIT_CONFIG, ConfigError
from zraft.inputs.settings import TLS_FILES
from zraft.protocol.node import ControlFailure
from zraft.protocol.supervisor import GatewayRow, ProcessState, Validity
from zraft.system import processes
from zraft.system.locks import LOCK_FILE, lock_holder
from zraft.system.procfs import ProcessStat
from zraft.text import install_hint
from zraft.topology.addresses import host_and_port
from zraft.topology.hostnames import is_hostname
from zraft.topology.paths import ALL_INTERFACES, LOOPBACK, ClusterFile, is_loopback
lazy from zraft.cluster.checks.gateway_tls import load_tls, server_warnings, validities

GATEWAY_PROGRAM = "zraft.etcd"
DEFAULT_LISTEN = "127.0.0.1:2379"
TLS_REREAD_MS = 60_000  # warnings also depend on the time
INSECURE = "insecure: everyone who reaches the etcd API has all rights"
PLAIN_PASSWORDS = "the etcd API has no TLS, so passwords and tokens travel unencrypted"


def gateway_dir(directory: Path, name: str) -> Path:
    """Return the directory with the `lock` and the `err` file of a node's gateway."""
    return directory / "supervisor" / f"etcd-{name}"


def find_gateway(directory: Path, name: str) -> tuple[int, ProcessStat] | None:
    """Return the pid and state of a node's gateway; None if no gateway holds the lock."""
    pid = lock_holder(gateway_dir(directory, name) / LOCK_FILE)
    stat = None if pid is None else processes.read_stat(pid)
    if pid is None or stat is None or GATEWAY_PROGRAM not in processes.read_command(pid):
        return None
    return pid, stat


def gateway_row(directory: Path, cluster: ClusterFile, name: str) -> GatewayRow | None:
    """Return the status of a node's gateway as its lock shows it; None if there are no gateways."""
    url = cluster.etcd_url(name)
    if not url:
        return None
    found, insecure = find_gateway(directory, name), bool(cluster.settings["etcd"].get("insecure"))
    if found is None:
        return GatewayRow(url=url, state="down", insecure=insecure)
    pid, stat = found
    # It takes its lock at once. Its first socket is the port's, which exists before it listens.
    # Only after that does its event loop open further ones.
    state: ProcessState = "running" if processes.has_sockets(pid, 2) else "starting"
    return GatewayRow(
        url=url, state="paused" if stat.stopped else state, pid=pid, insecure=insecure
    )


def gateway_failure(name: str, row: GatewayRow | None) -> ControlFailure | None:
    """Return the error for a node whose gateway has failed; None if it has not."""
    if row is None or row.state not in {"backoff", "fatal"}:
        return None
    try_: list[Text] = [
        suggest("node start", name, note="tries again"),
        suggest(
            "cluster up --etcd off", note="closes the ports, and forgets their TLS files and CA"
        ),
    ]
    if row.has_unusable_file:
        try_ = [
            "repair that file, or put the earlier one back",
            "then " + suggest("node start", name),
        ]
    return ControlFailure(
        "supervisor",
        f"{name} runs, but its etcd gateway did not start",
        why=row.message,
        exit_code=EXIT_CONFIG if row.state == "fatal" else 1,
    ).with_advice(*try_)


def settings_for_host(offered: Mapping[str, object], cluster: ClusterFile) -> dict[str, object]:
    """Return the `etcd` settings of a host that joins: the inviter's, with its own address."""
    given = str(offered.get("listen", ""))
    if not given:
        return {**offered}
    return {**offered, "listen": listen_for_host(given, cluster.host, cluster.listen)}


def listen_for_host(given: str, host: str, listen: str) -> str:
    """Return another host's `etcd.listen` for the host with this `--host` and `--listen`."""
    address, _, port = given.rpartition(":")
    address = address.strip("[]")
    if address in ALL_INTERFACES:
        return given
    if is_loopback(address):
        address = LOOPBACK
    else:  # where its nodes listen
        address = listen or ("0.0.0.0" if is_hostname(host) else host)
    return host_and_port(address, int(port))


def needs_credentials(cluster: ClusterFile, settings: Etcd) -> bool:
    """Return whether the gateways serve only clients that authenticate.

    On loopback they do with a CA for the clients, and with TLS in a cluster over tcp.
    """
    if settings.insecure:
        return False
    return not cluster.etcd_is_local or bool(
        settings.ca or (settings.cert and cluster.transport == "tcp")
    )


def insecure_warnings(cluster: ClusterFile, advisor: Advisor) -> list[str]:
    """Return a warning for commands that take `etcd.insecure` over without being given it."""
    is_insecure = cluster.etcd_listen and cluster.settings["etcd"].get("insecure")
    advice = advisor.render(suggest("cluster up --etcd off"))
    return [f"{INSECURE}; {advice} closes it"] if is_insecure else []


def forgotten_tls_warnings(before: ClusterFile, after: ClusterFile) -> list[str]:
    """Return a warning if an `up` has erased the TLS files, with the flags that restore them."""
    old, new = before.settings.get("etcd", {}), after.settings.get("etcd", {})
    if not old.get("cert") or new.get("cert"):
        return []
    flags = " ".join(f"--etcd-{key} {quoted(str(old[key]))}" for key in TLS_FILES if old.get(key))
    port = "the port" if after.etcd_listen else "a later --etcd port"
    warning = (
        f"the etcd API's TLS files{' and CA' if old.get('ca') else ''} are forgotten: {port} is"
        f" plain and serves only this user and root, unless you give these again: {flags}"
    )
    return [warning]


def check_gateways(cluster: ClusterFile, config: Config) -> None:
    """Refuse gateways that could not run, or would be unsafe: ConfigError (exit 78)."""
    settings = config.etcd
    if config.machine.name != BUILT_IN_MACHINE:
        raise ConfigError(
            "the etcd API needs the key-value store",
            why=f'cluster "{cluster.name}" replicates {config.machine.name}',
            try_=suggest(
                "cluster up --etcd", cluster="NAME", note="makes another cluster, with the store"
            ),
        )
    if not all(map(_is_installed, ("hpack", "h11", "google.protobuf"))):
        raise ConfigError(
            "this zraft was installed without its etcd part",
            why="the gateways need hpack, h11 and protobuf",
            try_=install_hint("etcd"),
        )
    if settings.insecure and (settings.cert or settings.key or settings.ca):
        raise ConfigError(
            "the etcd API cannot be insecure and use TLS",
            why="etcd.insecure means a plain port, but etcd.cert, etcd.key or etcd.ca is set",
            try_=suggest("cluster up --etcd off", note="forgets both; then give only one of them"),
        )
    if not (cluster.etcd_is_local or settings.cert or settings.insecure):
        raise ConfigError(
            f"the etcd API cannot listen on {settings.listen} without TLS",
            why="other machines can reach that address, and clients send their credentials to it",
            try_=(
                "add --etcd-cert FILE --etcd-key FILE",
                "or listen on loopback: --etcd PORT",
                "or, in a test network, give everyone all rights: --etcd-insecure",
            ),
        )
    if not (cluster.etcd_is_local or settings.insecure) and cluster.transport != "tcp":
        raise ConfigError(
            f"the etcd API on {settings.listen} needs a cluster over tcp",
            why=f'"{cluster.name}" uses ipc, so it serves only this machine',
            try_="add --host ADDR, or --transport tcp for a new cluster",
        )
    if settings.cert or settings.key or settings.ca:
        load_tls(settings)


def check_tls_files(cluster: ClusterFile) -> Etcd | None:
    """Return the TLS files of this host's gateways; None if there are none.

    Raises:
        ConfigError: a gateway could not start with them (exit 78).
    """
    recorded = cluster.settings.get("etcd", {})
    cert, key, ca = (str(recorded.get(name, "")) for name in ("cert", "key", "ca"))
    if not (cert and cluster.members and cluster.etcd_listen):
        return None
    settings = Etcd(cert=cert, key=key, ca=ca)
    load_tls(settings)
    return settings


def gateway_warnings(cluster: ClusterFile, *, is_setup: bool = False) -> list[str]:
    """Return what is doubtful about the TLS files of this host's gateways."""
    try:
        if (settings := check_tls_files(cluster)) is None:
            return []
    except ConfigError as error:  # gateways that run still have the earlier files
        return [f"{error.what}: {error.why}" if error.why else error.what]
    hosts = {urlsplit(cluster.etcd_url(member.name)).hostname for member in cluster.members}
    return [*server_warnings(settings, sorted(filter(None, hosts)), is_setup=is_setup)]


def handshake_file(directory: Path, node: str) -> Path:
    """Return the file with a gateway's pid and last error, while all its handshakes fail."""
    return gateway_dir(directory, node) / "handshakes"


def handshake_error(directory: Path, node: str, pid: int) -> str:
    """Return the error in that file, if this process has written it."""
    try:
        text = handshake_file(directory, node).read_text(errors="replace")
    except OSError:
        return ""
    writer, _, error = text.partition(" ")
    return error if writer == str(pid) else ""


class TlsFacts:
    """Adds the state of this host's TLS files to gateways' rows. It rarely has to read them."""

    def __init__(self) -> None:
        self._version: object = None
        self._certificates: list[Validity] = []
        self._warnings: list[str] = []
        self._others: list[Validity] = []

    def add_to(self, row: GatewayRow, cluster: ClusterFile) -> GatewayRow:
        """Return the row with its certificates, and with what is doubtful about the files."""
        cert, key, ca = (
            str(cluster.settings["etcd"].get(name, "")) for name in ("cert", "key", "ca")
        )
        if not cert:
            return row
        version = file_stamps((cert, key, ca)), clock.now_ms() // TLS_REREAD_MS
        if version != self._version:
            self._version, self._warnings = version, gateway_warnings(cluster)
            self._certificates, self._others = validities(Etcd(cert=cert, key=key, ca=ca))
        return replace(
            row,
            certificates=self._certificates,
            other_authorities=self._others,
            tls_warnings=self._warnings,
        )


def file_stamps(paths: Iterable[str]) -> list[tuple[int, ...]]:
    """Identify the files behind all links. Call it before a load, so that no change is missed."""
    stamps: list[tuple[int, ...]] = []
    for path in filter(None, paths):
        try:
            found = os.stat(path)
        except OSError, ValueError:  # ValueError: a path with NUL
            stamps.append(())
        else:
            stamps.append((found.st_dev, found.st_ino, found.st_size, found.st_ctime_ns))
    return stamps


def _is_installed(module: str) -> bool:
    try:
        return find_spec(module) is not None
    except ModuleNotFoundError:  # its parent package is missing
        return False
