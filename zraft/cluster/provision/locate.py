"""Finding members after all of them have changed address.

A single member that moves announces its new address to the others. If all move at the same time, as
pods do after a power failure, the operator has to supply candidate addresses. These are not
trusted: a member must prove its host's key. A member that is found learns this host's address, and
passes on those that it knows. One that exchanges addresses with no other has to be named.
"""

from collections.abc import Iterable, Mapping

import msgspec

from zraft.cluster.connect.contexts import store_known
from zraft.cluster.connect.view import ClusterView
from zraft.protocol.node import ControlDone, GetKnown, KnownReply, Locate, Whoami, WhoamiReply
from zraft.protocol.results import Result
from zraft.topology.addresses import KnownMember, NodeAddress, read_known
from zraft.topology.hostnames import is_hostname, update_cached_ips
from zraft.topology.resolver import FIRST_MS, look_up
from zraft.transport.control import ControlSockets

ASK_MS = 1000

_Candidates = list[tuple[KnownMember, NodeAddress]]


class Search(Result, tag="zraft.host.find/1"):
    """The outcome of a search for the members on other hosts: their addresses by name."""

    found: dict[str, str]  # at a given place, or at a new one that those passed on
    missing: dict[str, str]  # they answer neither there nor where they were


def search(cluster: ClusterView, places: Iterable[tuple[str, int]]) -> Search:
    """Probe places for remote members, and record what is found for this machine.

    Args:
        cluster: its file says which members there are, and their keys.
        places: IP addresses or hostnames, each with a first port or 0. A member is also tried on
            the ports that it had. Names that do not resolve are skipped.
    """
    places = [*places]
    ips = look_up([host for host, _ in places], FIRST_MS)
    members = cluster.file.elsewhere
    given = [
        (member, _moved(member, ip, port))
        for member in members
        for host, given_port in places
        for ip in ips[host]
        for port in (given_port, 0)
    ]
    with ControlSockets(cluster.directory) as sockets:
        found = _probe(sockets, given)
        if not found:
            return Search({}, {member.name: member.address for member in members})
        rest = [member for member in members if member.name not in found]
        last = {member.name: cluster.file.reach(member) for member in rest}
        passed_on = [
            (member, cluster.file.reach(heard))
            for heard in _heard_of(sockets, members, found)
            for member in rest
            if heard.member_id == member.member_id and heard.address
        ]
        others = _probe(sockets, [*((member, last[member.name]) for member in rest), *passed_on])
    found |= {name: address for name, address in others.items() if address != last[name]}
    _record(cluster, found)
    missing = {member.name: member.address for member in rest if member.name not in others}
    return Search({name: str(address) for name, address in found.items()}, missing)


def _moved(member: KnownMember, host: str, first_port: int) -> NodeAddress:
    """Return a member's address on another host; on its old ports if `first_port` is 0."""
    old = NodeAddress.parse(member.address)
    return NodeAddress(host, first_port or old.first_port, old.slot)


def _probe(sockets: ControlSockets, candidates: _Candidates) -> dict[str, NodeAddress]:
    """Return the first of its candidate addresses at which each member proves who it is."""
    calls = {
        address.endpoint("ctl", member.key): (member, address) for member, address in candidates
    }
    answers = sockets.ask_nodes({endpoint: endpoint for endpoint in calls}, Whoami(), ASK_MS)
    found: dict[str, NodeAddress] = {}
    for endpoint, (member, address) in calls.items():
        answer = answers[endpoint]  # only the key's owner can answer
        if isinstance(answer, WhoamiReply) and answer.member_id == member.member_id:
            found.setdefault(member.name, address)
    return found


def _heard_of(
    sockets: ControlSockets, members: list[KnownMember], found: Mapping[str, NodeAddress]
) -> list[KnownMember]:
    """Return the entries of the member lists of those that were found."""
    calls = {m.name: found[m.name].endpoint("ctl", m.key) for m in members if m.name in found}
    answers = sockets.ask_nodes(calls, GetKnown(), ASK_MS).values()
    return [m for one in answers if isinstance(one, KnownReply) for m in one.known.members]


def _record(cluster: ClusterView, found: Mapping[str, NodeAddress]) -> None:
    """Tell this host's nodes. If none runs, or it has none, write `known.json` in their place."""
    local = [member.name for member in cluster.file.members]
    untold: dict[str, str] = {}
    for member in (one for one in cluster.file.elsewhere if one.name in found):
        address = found[member.name]
        if is_hostname(member.host):  # the log keeps the name
            update_cached_ips(cluster.directory, {member.host: [address.host]})
            address = address._replace(host=member.host)
        if str(address) != member.address:
            answers = cluster.ask_all(local, Locate(name=member.name, address=str(address)))
            if not any(isinstance(answer, ControlDone) for answer in answers.values()):
                untold[member.name] = str(address)
    known = read_known(cluster.directory)
    if untold and known is not None:
        members = [_announced(m, untold[m.name]) if m.name in untold else m for m in known.members]
        store_known(cluster.directory, msgspec.structs.replace(known, members=members))


def _announced(member: KnownMember, address: str) -> KnownMember:
    """Return the entry of a member that has moved, as a node would write it."""
    return msgspec.structs.replace(member, address=address, before=member.before or member.address)
