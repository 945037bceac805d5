"""The key, address and port with which `up` or a restore begins a cluster from a hosts file."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from pathlib import Path

from zraft.advice import Advisor, suggest
from zraft.cluster.connect.supervisors.record import find_supervisor
from zraft.cluster.provision.bootstrap import adopt_entry, install_host_key, may_bootstrap
from zraft.cluster.provision.first_start import begin_first_start
from zraft.cluster.provision.hosts_file import HostEntry, HostsFile
from zraft.errors import Conflict, NotRunning
from zraft.topology.paths import ClusterFile, read_cluster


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
        if not may_bootstrap(hosts, me, link.name, absent):
            return None
        install_host_key(link, me)
        begin_first_start(link, hosts)
        return address or me.address, me.port
    if file.transport == "ipc":
        me = hosts.find(address)
        _check_entry_is_free(link, me)
        adopt_entry(link, hosts, me, absent)
        begin_first_start(link, hosts)
        return address or me.address, me.port
    if not file.elsewhere and not any(_is_entry(host, file) for host in hosts.hosts):
        invite = advisor.render(suggest("cluster invite"))
        warn(
            "the hosts of the file will not find this one: it has another key or port than the file"
            f" says. Let them join with a code: {invite}"
        )
    return address, 0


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
