"""Explains why no node on another host answers this machine, and suggests commands that help.

The usual reason is not an outage, but that this machine's list of members is outdated: it was
off, or unused, while the hosts got other keys or addresses. Nothing here changes that list.
"""

from pathlib import Path
from typing import NamedTuple

from zraft.advice import Text, joined, suggest
from zraft.cluster.connect.contexts import is_context
from zraft.errors import ZraftError
from zraft.protocol.node import GetKnown, KnownReply
from zraft.topology.paths import ACCESS_FILE_CLUSTER, ClusterFile, read_cluster, read_keys
from zraft.transport.control import ControlSockets
from zraft.transport.handshake import Handshake, greets, try_handshakes
from zraft.transport.tcp import is_unresolved

ASK_MS = 1_000
GREET_MS = 200  # a node that needs longer may just be too distant for a handshake in `ASK_MS`
GET_CODE = suggest("host code", on="a host that is in the cluster")
RENEW = "then " + suggest("cluster renew CODE")
ADD_KEY = suggest("key add LABEL", on="a host of the cluster") + " > FILE"
NEW_FILE = ADD_KEY + "    # for ZRAFT_ACCESS_FILE"
IF_MOVED = suggest("host find ADDRESS...", note="# if the hosts have new addresses")
IF_REPLACED = suggest("cluster renew CODE", note="# if they were replaced; CODE is from: ")
IF_REPLACED += suggest("host code")


class Cause(NamedTuple):
    """What is wrong, if that is known, and what to try."""

    why: str
    try_: tuple[Text, ...]
    is_cause: bool = True  # False: `why` is only what was observed

    def add_to(self, error: ZraftError) -> None:
        """Reword an error. A known reason replaces the symptoms; its class stays."""
        if self.why:
            error.why, error.advice = self.why, self.try_
        else:
            error.advice = (*error.advice, *self.try_)


def find_refusal(directory: Path, timeout_ms: int) -> tuple[str, Text] | None:
    """Return why the other hosts refuse this machine and what to try, if a handshake shows it."""
    advice = diagnose(directory, timeout_ms)
    if advice is None or not advice.is_cause:
        return None
    return advice.why, joined("; ", advice.try_)


def diagnose(directory: Path, timeout_ms: int = ASK_MS) -> Cause | None:
    """Return advice if this machine reaches no node of its cluster on another host.

    It takes about a second if hosts are silent, and a round of handshakes otherwise.
    """
    advice = _diagnose(directory, timeout_ms)
    if advice is None or directory.name != ACCESS_FILE_CLUSTER:
        return advice
    return advice._replace(try_=(NEW_FILE,) if advice.why else ())  # the others mend a context


def _diagnose(directory: Path, timeout_ms: int) -> Cause | None:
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
    return Cause("", (IF_MOVED, IF_REPLACED), is_cause=False)


def _outdated(file: ClusterFile, sign: str) -> Cause:
    what = f'the access file of "{file.name}"' if is_context(file) else "this host's member list"
    return Cause(f"{what} is outdated: {sign}", (GET_CODE, RENEW))


def _silent(names: str) -> Cause:
    """A node that hangs looks just like one that does not know our key."""
    why = f"the nodes on other hosts ({names}) take connections, but do not answer"
    here = suggest("cluster status", note="shows whether they hang")
    note = "shows whether this host is still a member"
    there = suggest("cluster status", on="another host", note=note)
    return Cause(why, (here, there), is_cause=False)


def _revoked(names: str) -> Cause:
    why = f"the key in the access file was revoked, and is refused by {names}"
    return Cause(why, (ADD_KEY, "then " + suggest("cluster use FILE")))
