"""Bootstrap from a hosts file. The first host creates the cluster once; the others join it.

It waits until every other host has reported that it has none: a host that does not answer might
have one. It acts on `cluster up`, or by itself while the file permits that. The permission expires,
because empty hosts look the same at their first start and after the loss of all their disks.
"""

import contextlib
import os
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path

import msgspec

from zraft._version import __version__
from zraft.advice import Advisor, Text, suggest
from zraft.cluster.connect.supervisors.record import find_supervisor
from zraft.cluster.control import Cluster
from zraft.cluster.lifecycle.up import UpEvent, UpResult, UpSpec
from zraft.cluster.provision.first_start import begin_first_start
from zraft.cluster.provision.hosts_file import HostEntry, HostsFile, supervisors_of
from zraft.errors import Conflict, ControlError, NotRunning, Unavailable, ZraftError
from zraft.protocol.supervisor import Hello, HelloReply, SupervisorReply
from zraft.storage.files import PRIVATE_DIRECTORY, DiskStep
from zraft.storage.private import sync_names
from zraft.topology.keys import KEY_FILE, write_key_pair
from zraft.topology.paths import (
    FIRST_START_FILE,
    ClusterFile,
    advisor_for,
    cluster_dir,
    read_cluster,
)
from zraft.topology.resolver import look_up
from zraft.transport.control import ControlSockets

ASK_MS = 3_000


def bootstrap(
    spec: UpSpec,
    hosts: HostsFile,
    absent: Sequence[str],
    environ: Mapping[str, str],
    warn: Callable[[str], None],
    progress: Callable[[UpEvent], None] | None = None,
) -> UpResult | None:
    """Do `Cluster.up` as the file's first host; return None if another host has the cluster."""
    link = cluster_dir(spec.name, environ)
    is_new = not link.exists()
    try:
        place = claim_address(link, hosts, spec.host, absent, advisor_for(link, environ), warn)
        if place is None:
            return None
        spec = msgspec.structs.replace(spec, host=place[0], port=place[1])
        return Cluster.up(spec, environ, progress)
    except ZraftError:
        with contextlib.suppress(OSError):  # remove the key again, if no more came of it
            if is_new and {*os.listdir(link)} <= {KEY_FILE, FIRST_START_FILE}:
                for path in link.iterdir():
                    path.unlink()
                link.rmdir()
        raise


def claim_address(
    link: Path,
    hosts: HostsFile,
    address: str,
    absent: Sequence[str],
    advisor: Advisor,
    warn: Callable[[str], None],
) -> tuple[str, int] | None:
    """Return the address and port to bootstrap on; None if another host has the cluster.

    A cluster that already uses tcp on this host keeps its key and ports. One that does not yet,
    such as a restored one, takes those of the file, where the other hosts look for it.

    Raises:
        ControlError: only the file's first host may bootstrap (exit 2).
        Unavailable: a host that might have the cluster does not answer (exit 6).
        Conflict: this host has a cluster without tcp, and a host runs another one (exit 5).
    """
    try:
        file = read_cluster(link)
    except NotRunning:
        me = hosts.find(address)
        if not _may_create(hosts, me, absent):
            return None
        install_host_key(link, me)
        begin_first_start(link, hosts)
        return address or me.address, me.port
    if file.transport == "ipc":
        me = hosts.find(address)
        _check_entry_is_free(link, me)
        _adopt_entry(link, hosts, me, absent)
        begin_first_start(link, hosts)
        return address or me.address, me.port
    if not file.elsewhere and not any(_is_entry(host, file) for host in hosts.hosts):
        invite = advisor.render(suggest("cluster invite"))
        warn(
            "the hosts of the file will not find this one: it has another key or port than the file"
            f" says. Let them join with a code: {invite}"
        )
    return address, 0


def install_host_key(directory: Path, me: HostEntry) -> None:
    """Install this host's key from the hosts file, unless it already has a cluster."""
    with DiskStep("write", directory):
        directory.mkdir(mode=PRIVATE_DIRECTORY, parents=True, exist_ok=True)
        sync_names(directory)
        if not (directory / "cluster.toml").exists():
            write_key_pair(directory, me.key_pair)


def has_cluster(reply: SupervisorReply | None) -> bool:
    """Return whether a reply to `Hello`, even a refusal, came from a host with a cluster."""
    return bool(reply.directory) if isinstance(reply, HelloReply) else reply is not None


def _may_create(hosts: HostsFile, me: HostEntry, absent: Sequence[str]) -> bool:
    """Ask every other host; return whether none has a cluster. Raises as `claim_address`."""
    if me is not hosts.hosts[0]:
        raise ControlError(
            f"the cluster must be created on {hosts.hosts[0].name}",
            why="if two hosts could create it, there could be two clusters",
            try_=suggest("cluster up", on="that host"),
        )
    answers = _greet(hosts, me, absent)
    if any(map(has_cluster, answers.values())):
        return False
    if silent := [host.name for host, answer in answers.items() if answer is None]:
        raise Unavailable(
            f"{', '.join(silent)} does not answer, and might have the cluster; nothing was created",
            why="a cluster is created only if every host of the file reports that it has none",
            try_=(
                "start it: " + suggest("host run --hosts FILE"),
                suggest("cluster up", absent=silent[0], note="only if that host never existed"),
            ),
        )
    return True


def _adopt_entry(directory: Path, hosts: HostsFile, me: HostEntry, absent: Sequence[str]) -> None:
    """Give a cluster that does not use tcp yet this host's key from the hosts file.

    Raises:
        Conflict: another host of the file has a cluster, which that key belongs to (exit 5).
    """
    answers = _greet(hosts, me, absent)
    if taken := [host.name for host, answer in answers.items() if has_cluster(answer)]:
        raise Conflict(
            f"{', '.join(taken)} has a cluster already, and this machine has another one",
            why="each host's key belongs to one cluster; nothing was changed",
            try_=(
                suggest("cluster up", note="without the hosts file, starts this machine's cluster"),
                *purge_advice(hosts, me, absent),
            ),
        )
    with DiskStep("write", directory):
        write_key_pair(directory, me.key_pair)


def purge_advice(hosts: HostsFile, me: HostEntry, absent: Sequence[str]) -> list[Text]:
    """Return how to free each other host that has a cluster, under the name that it has there."""
    lines: list[Text] = []
    for host, reply in _greet(hosts, me, absent).items():
        if has_cluster(reply):
            name = Path(reply.directory).name if isinstance(reply, HelloReply) else "NAME"
            note = "deletes its part of that cluster"
            lines.append(
                suggest("cluster down --here --purge", on=host.name, cluster=name, note=note)
            )
    return lines


def _greet(
    hosts: HostsFile, me: HostEntry, absent: Sequence[str]
) -> dict[HostEntry, SupervisorReply | None]:
    others = [host for host in hosts.without(absent) if host is not me]
    endpoints = supervisors_of(others, look_up((host.address for host in others), ASK_MS))
    with ControlSockets(keys=me.key_pair) as sockets:
        pending = sockets.ask_supervisors(dict.fromkeys(endpoints, Hello(__version__)))
        answers = pending.finish(ASK_MS)
    found = {endpoints[endpoint]: answer for endpoint, answer in answers.items()}
    return {host: found.get(host) for host in others}


def _check_entry_is_free(link: Path, me: HostEntry) -> None:
    """Refuse the key and port of a cluster that runs here, as a lost one does in its container."""
    for other in (path.parent for path in link.parent.glob("*/cluster.toml")):
        if find_supervisor(other) is not None and _is_entry(me, read_cluster(other)):
            raise Conflict(
                f'the supervisor of "{other.name}" has the key and the port of this host',
                why="each host's key belongs to one cluster; nothing was changed",
                try_=(
                    "under Compose, follow docs/operate/compose.md#recover-from-a-lost-majority",
                    "under Helm, follow docs/operate/helm.md#recover-from-a-lost-majority",
                    "elsewhere, stop that cluster and its service on this host first",
                ),
            )


def _is_entry(host: HostEntry, file: ClusterFile) -> bool:
    return (host.key, host.port) == (file.key, file.base_port)
