"""Finding members after all of them have changed address.

A single member that moves announces its new address to the others. If all move at the same time, as
pods do after a power failure, the operator has to supply candidate addresses. These are not
trusted: a member must prove its host's key. Finding one member is enough, because it then learns
this host's address.
"""

from __future__ import annotations

from collections.abc import Iterable

from zraft.cluster.view import ClusterView
from zraft.protocol.node import Locate, Whoami
from zraft.topology.addresses import NodeAddress
from zraft.topology.hostnames import is_hostname, update_cached_ips
from zraft.topology.resolver import FIRST_MS, look_up
from zraft.transport.control import ControlSockets

ASK_MS = 1000


def find_members(cluster: ClusterView, places: Iterable[str]) -> dict[str, str]:
    """Probe addresses for remote members, and inform the local nodes; return name → address.

    Args:
        cluster: its file says which members there are, and their keys.
        places: candidate IP addresses or hostnames. Names that do not resolve are skipped.
    """
    others = {member.name: member for member in cluster.file.elsewhere}
    found: dict[str, str] = {}
    ips = {ip for several in look_up(places, FIRST_MS).values() for ip in several}
    with ControlSockets(cluster.directory) as sockets:
        for ip in ips:
            addresses = {
                name: NodeAddress.parse(member.address)._replace(host=ip)
                for name, member in others.items()
            }
            calls = {name: at.endpoint("ctl", others[name].key) for name, at in addresses.items()}
            answers = sockets.ask_nodes(calls, Whoami(), ASK_MS)  # only the key's owner can answer
            found |= {name: str(addresses[name]) for name, answer in answers.items() if answer}
    local = [member.name for member in cluster.file.members]
    for name, address in found.items():
        host = others[name].host
        if is_hostname(host):  # the log keeps the name
            update_cached_ips(cluster.directory, {host: [NodeAddress.parse(address).host]})
        else:
            cluster.ask_all(local, Locate(name=name, address=address), timeout_ms=ASK_MS)
    return found
