"""The settings of other hosts, for a backup or a deploy from a machine without a node."""

import msgspec

from zraft.advice import suggest
from zraft.cluster.connect.contexts import is_context
from zraft.cluster.connect.supervisors.remote import host_of, other_hosts
from zraft.cluster.connect.view import ClusterView
from zraft.errors import ControlError
from zraft.machine.object_settings import split_names
from zraft.protocol.node import GetStatus, NodeStatus
from zraft.protocol.supervisor import GetSettings, SettingsReply
from zraft.topology.paths import ClusterFile
from zraft.transport.control import ControlSockets

ASK_MS = 5_000


def with_host_settings(view: ClusterView, node: str) -> ClusterFile:
    """Return the cluster file; a context, which has no settings, gets those of a node's host.

    If that supervisor is silent, the file stays without, which stands for the key-value store.

    Raises:
        ControlError: they are unknown, and the node runs another state machine (exit 2).
        Unavailable: they are unknown, and the node does not answer (exit 6).
    """
    host = host_of(view.file, node)
    if host is None or not is_context(view.file):
        return view.file
    with ControlSockets(view.directory) as sockets:
        answers = sockets.ask_supervisors({host.supervisor: GetSettings()}).finish(ASK_MS)
    if isinstance(reply := answers.get(host.supervisor), SettingsReply):
        return msgspec.structs.replace(view.file, settings=reply.settings)
    status = view.ask(node, GetStatus(), timeout_ms=ASK_MS)
    if isinstance(status, NodeStatus) and status.revision == 0:  # the store begins at 1
        raise ControlError(
            f"{host.name} does not say which state machine it runs; nothing was saved",
            why="it is not the key-value store, and the supervisor is silent",
            try_=suggest("backup save FILE", on="a host of the cluster"),
        )
    return view.file


def classes_by_host(view: ClusterView) -> dict[str, list[str]]:
    """Return the classes that each host which answers would load at its next start."""
    hosts = {host.supervisor: host.name for host in other_hosts(view.file)}
    with ControlSockets(view.directory) as sockets:
        answers = sockets.ask_supervisors(dict.fromkeys(hosts, GetSettings())).finish(ASK_MS)
    found = {view.file.host: view.file.settings} if view.file.members else {}
    for endpoint, host in hosts.items():
        if isinstance(reply := answers.get(endpoint), SettingsReply):
            found[host] = reply.settings
    return {
        host: split_names(str(settings.get("machine", {}).get("objects", "")))
        for host, settings in found.items()
    }
