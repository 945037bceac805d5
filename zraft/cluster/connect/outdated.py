"""Why no node on another host answers this machine, and the commands that help.

The usual reason is not an outage, but that this machine's list of members is outdated: it was
off, or unused, while the hosts got other keys or addresses. Nothing here changes that list.
"""

from __future__ import annotations

from pathlib import Path
from typing import NamedTuple

from zraft.cluster.connect.contexts import is_context
from zraft.cluster.health.diagnosis import Diagnosis
from zraft.errors import ZraftError
from zraft.protocol.node import GetKnown, KnownReply
from zraft.topology.paths import ACCESS_FILE_CLUSTER, ClusterFile, read_cluster, read_keys
from zraft.transport.control import ControlSockets
from zraft.transport.handshake import Handshake, greets, try_handshakes
from zraft.transport.tcp import is_unresolved

ASK_MS = 1_000
GREET_MS = 200  # a node that needs longer may just be too distant for a handshake in `ASK_MS`
GET_CODE = "on a host that is in the cluster: zraft host code"
RENEW = "then zraft cluster renew CODE"
NEW_FILE = "on a host of the cluster: zraft key add LABEL > FILE    # for ZRAFT_ACCESS_FILE"
IF_MOVED = "zraft host find ADDRESS...    # if the hosts have new addresses"
IF_REPLACED = "zraft cluster renew CODE    # if they were replaced; CODE is from: zraft host code"


class Advice(NamedTuple):
    """What is wrong, if that is known, and what to try."""

    why: str
    try_: tuple[str, ...]
    is_cause: bool = True  # False: `why` is only what was observed

    def add_to(self, error: ZraftError) -> None:
        """Reword an error. A known reason replaces the symptoms; its class stays."""
        if self.why:
            error.why, error.try_ = self.why, self.try_
        else:
            error.try_ = (*error.try_, *self.try_)


def find_refusal(directory: Path, timeout_ms: int) -> Diagnosis | None:
    """Return why the other hosts refuse this machine, if a handshake shows that."""
    advice = diagnose(directory, timeout_ms)
    if advice is None or not advice.is_cause:
        return None
    return Diagnosis(advice.why, "; ".join(advice.try_))


def diagnose(directory: Path, timeout_ms: int = ASK_MS) -> Advice | None:
    """Return advice if this machine reaches no node of its cluster on another host.

    It takes about a second if hosts are silent, and a round of handshakes otherwise.
    """
    advice = _diagnose(directory, timeout_ms)
    if advice is None or directory.name != ACCESS_FILE_CLUSTER:
        return advice
    return advice._replace(try_=(NEW_FILE,) if advice.why else ())  # the others mend a context


def _diagnose(directory: Path, timeout_ms: int) -> Advice | None:
    try:
        file = read_cluster(directory)
        keys = read_keys(directory, file) if file.elsewhere else None
        names = {file.endpoint(member.name, "ctl"): member.name for member in file.elsewhere}
    except ZraftError:  # the caller's own error says more
        return None
    if keys is None:
        return None
    outcomes = try_handshakes(names, keys, timeout_ms)

    def those(outcome: Handshake) -> dict[str, str]:
        return {name: endpoint for endpoint, name in names.items() if outcomes[endpoint] is outcome}

    if accepting := those(Handshake.ACCEPTED):
        with ControlSockets(keys=keys) as sockets:
            answers = sockets.ask_nodes(accepting, GetKnown(), timeout_ms).values()
        ids = {one.known.cluster_id for one in answers if isinstance(one, KnownReply)}
        if ids and file.cluster_id not in ids and is_context(file):
            return _outdated(file, "its hosts now run another cluster, as after a restore")
        return None
    if refusing := those(Handshake.REVOKED):
        return _revoked(", ".join(refusing)) if is_context(file) else None
    if changed := those(Handshake.OTHER_KEY):
        return _outdated(file, f"another key than it lists answers for {', '.join(changed)}")
    if not is_context(file):
        resolved = (endpoint for endpoint in names if not is_unresolved(endpoint))
        if running := [names[endpoint] for endpoint in resolved if greets(endpoint, GREET_MS)]:
            return _silent(", ".join(running))
    return Advice("", (IF_MOVED, IF_REPLACED), is_cause=False)


def _outdated(file: ClusterFile, sign: str) -> Advice:
    what = f'the access file of "{file.name}"' if is_context(file) else "this host's member list"
    return Advice(f"{what} is outdated: {sign}", (GET_CODE, RENEW))


def _silent(names: str) -> Advice:
    """A node that hangs looks just like one that does not know our key."""
    return Advice(
        f"the nodes on other hosts ({names}) take connections, but do not answer",
        try_=(
            "zraft cluster status    shows whether they hang",
            "on another host: zraft cluster status    shows whether this host is still a member",
        ),
        is_cause=False,
    )


def _revoked(names: str) -> Advice:
    why = f"the key in the access file was revoked, and is refused by {names}"
    add = "on a host of the cluster: zraft key add LABEL > FILE"
    return Advice(why, (add, "then zraft cluster use FILE"))
