"""The Cluster service: MemberList."""

from collections.abc import Callable, Mapping

from zraft.etcd.rpc.call import Call
from zraft.etcd.rpc.messages import Message, pb
from zraft.etcd.store.backend import Backend
from zraft.protocol.node import NodeStatus
from zraft.topology.addresses import host_and_port
from zraft.topology.paths import ALL_INTERFACES, LOOPBACK, ClusterFile

ClientUrls = Callable[[tuple[str, int] | None], Mapping[str, str]]
"""Returns the URL of each member's gateway, by the member's name, given `Call.dialed`."""


class ClusterService:
    """The members, as the gateway's own node knows them, also without a leader."""

    def __init__(self, backend: Backend, client_urls: ClientUrls) -> None:
        self._backend = backend
        self._client_urls = client_urls

    async def member_list(self, call: Call, request: Message) -> Message:
        """List voters and learners, in the order of their ids."""
        backend = self._backend
        if request.linearizable:
            await backend.current_revision(call, serializable=False)
        status, urls = await backend.monitor.status(), self._client_urls(call.dialed)
        response = pb.MemberListResponse()
        for member_id, name in sorted((number, name) for name, number in members(status).items()):
            member = response.members.add(ID=member_id, name=name)
            member.isLearner = is_learner(status, name)
            if url := urls.get(name):
                member.clientURLs.append(url)
                member.peerURLs.append(url)  # clients expect an HTTP URL, and peers have none
        return backend.stamp(response, 0)  # like etcd, which reports no revision here


def reachable_urls(file: ClusterFile, dialed: tuple[str, int] | None) -> dict[str, str]:
    """Return the members' URLs for a client that has reached this host at `dialed`.

    A host that listens on all addresses, and advertises none, knows no better name for itself.
    """
    urls = {name: url for name in file.names if (url := file.etcd_url(name))}
    listen = file.etcd_listen
    if dialed and listen and listen[0] in ALL_INTERFACES and file.host in {"", LOOPBACK}:
        host, port = dialed
        ports = {member.name: file.etcd_address(member.name)[1] for member in file.members}
        is_forwarded = port not in ports.values()  # then no other port is known to be
        for name, own_port in ports.items():
            scheme = urls[name].partition(":")[0]
            urls[name] = f"{scheme}://{host_and_port(host, port if is_forwarded else own_port)}"
    return urls


def members(status: NodeStatus) -> dict[str, int]:
    """Return the id of each member in a node's configuration, by name."""
    names = {*status.voters, *status.outgoing, *status.learners, *status.joining}
    ids = {peer.name: peer.member_id for peer in status.peers} | {status.name: status.member_id}
    return {name: int(text, 16) for name, text in ids.items() if name in names}


def is_learner(status: NodeStatus, name: str) -> bool:
    """Return whether a member has no vote."""
    return name not in status.voters and name not in status.outgoing
