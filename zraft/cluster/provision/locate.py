"""Finding members that have new addresses, when none of them knows where another one is.

One member that moves tells the others, which stayed. If all of them move at once, as pods do after
a power failure, somebody has to say where to look. Nobody is believed there: only a member's host
has its key. One that is found is enough, because it then learns where this host is.
"""

from __future__ import annotations

from collections.abc import Iterable

from zraft.cluster.view import ClusterView
from zraft.protocol.node import Locate, Whoami
from zraft.topology.addresses import NodeAddress
from zraft.topology.hostnames import is_name, keep_numbers
from zraft.topology.resolver import FIRST_MS, look_up
from zraft.transport.control import ControlSockets

ASK_MS = 1000


def find_members(cluster: ClusterView, places: Iterable[str]) -> dict[str, str]:
    """Look for members of other hosts, and tell this host's nodes; return name → address.

    Args:
        cluster: its file says which members there are, and their keys.
        places: where they may be: numbers, or names that lead to some. A name that leads nowhere
            is passed over.
    """
    others = {member.name: member for member in cluster.file.elsewhere}
    found: dict[str, str] = {}
    numbers = {number for several in look_up(places, FIRST_MS).values() for number in several}
    with ControlSockets(cluster.directory) as sockets:
        for number in numbers:
            addresses = {
                name: NodeAddress.parse(member.address)._replace(host=number)
                for name, member in others.items()
            }
            calls = {name: at.endpoint("ctl", others[name].key) for name, at in addresses.items()}
            answers = sockets.ask_nodes(calls, Whoami(), ASK_MS)  # only who has the key answers
            found |= {name: str(addresses[name]) for name, answer in answers.items() if answer}
    here = [member.name for member in cluster.file.members]
    for name, address in found.items():
        host = others[name].host
        if is_name(host):  # the log keeps the name
            keep_numbers(cluster.directory, {host: [NodeAddress.parse(address).host]})
        else:
            cluster.ask_all(here, Locate(name=name, address=address), timeout_ms=ASK_MS)
    return found
