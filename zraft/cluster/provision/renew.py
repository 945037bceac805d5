"""Renewing an outdated list of members: `host code` and `cluster renew`.

A machine learns new keys only from a member whose key it has. If none is left, the operator has to
vouch for one, by carrying its code from that host:

    zh1:10.0.0.1:21000/0:Jq3…   a host code: the address of a node, and its host's public key

The node there must prove that key, and accept this machine's own. Its list of members then replaces
ours. A code holds no secret and grants nothing.
"""

import base64
import re
from collections.abc import Mapping
from pathlib import Path
from typing import NamedTuple, Self

from zraft.advice import suggest
from zraft.cluster.connect.contexts import is_context, store_known, use_access
from zraft.cluster.connect.credentials import AccessFile, parse_access_file, render_access_file
from zraft.cluster.connect.outdated import GET_CODE
from zraft.cluster.connect.pasted import LIMIT_BYTES, unquoted
from zraft.cluster.connect.view import ClusterView
from zraft.errors import Conflict, ControlError, NotRunning, Unavailable
from zraft.inputs.files import read_text
from zraft.protocol.node import (
    ControlFailure,
    GetKnown,
    Introduce,
    KnownReply,
    Whoami,
    WhoamiReply,
)
from zraft.protocol.results import Result
from zraft.storage.files import OS_FILES, DiskStep, replace_file
from zraft.text import printable
from zraft.topology.addresses import KnownMember, KnownMembers, NodeAddress, read_known
from zraft.topology.hostnames import is_hostname, update_cached_ips
from zraft.topology.keys import KeyPair, Role, read_key_pair, user_in
from zraft.topology.resolver import FIRST_MS, look_up
from zraft.transport.control import ControlSockets

CODE_PREFIX = "zh1"
# A space may appear wherever a line was wrapped. A key is 43 characters of base64.
_CODE = re.compile(r"z ?h ?1 ?:([][\w.: -]{1,400}?/[0-9 ]+):((?: ?[\w-]){43})(?![\w-])", re.ASCII)


class HostCode(NamedTuple):
    """Where a node is, and its host's public key."""

    address: NodeAddress
    key: bytes

    @classmethod
    def parse(cls, text: str) -> Self:
        """Return the code in a text, which may be wrapped, quoted, or a whole command.

        Raises:
            ControlError: the text has no code, a truncated one, or several (exit 2).
        """
        found = _CODE.findall(re.sub(r"[\s\\]+", " ", unquoted(text)))
        if len(found) != 1:
            raise ControlError(
                f"this text has {len(found)} host codes" if found else "this is not a host code",
                why=f"a code looks like {CODE_PREFIX}:10.0.0.1:21000/0: and 43 letters and digits",
                try_=GET_CODE,
            )
        address, key = (part.replace(" ", "") for part in found[0])
        return cls(NodeAddress.parse(address), base64.urlsafe_b64decode(key + "="))

    def __str__(self) -> str:
        key = base64.urlsafe_b64encode(self.key).decode().rstrip("=")
        return f"{CODE_PREFIX}:{self.address}:{key}"


def host_code(cluster: ClusterView) -> HostCode:
    """Return the code of a running node of this host.

    Raises:
        ControlError: this machine has no node of a cluster over tcp (exit 2).
        NotRunning: none of its nodes answers (exit 3).
    """
    file = cluster.file
    if file.transport == "ipc" or not file.members or not file.key:
        raise ControlError(
            "this machine has no key of a host",
            why="it has no node of this cluster, or the cluster does not use tcp",
            try_=GET_CODE,
        )
    answers = cluster.ask_all([member.name for member in file.members], Whoami(), timeout_ms=5_000)
    for name, answer in answers.items():
        if isinstance(answer, WhoamiReply):
            return HostCode(file.address(name), bytes.fromhex(file.key))
    raise NotRunning(
        "no node of this machine answers",
        why="the holder of a code asks that node for the members",
        try_=suggest("cluster up"),
    )


class Renewed(Result, tag="zraft.cluster.renew/1"):
    """The result of a renewal."""

    cluster_id: str
    switched: bool  # to another cluster
    members: dict[str, str]  # their addresses

    @classmethod
    def of(cls, known: KnownMembers, id_before: str) -> Self:
        """Return the result for a new list of members."""
        members = {member.name: member.address for member in known.members}
        return cls(known.cluster_id, known.cluster_id != id_before, members)


def renew_file(file: Path, code: HostCode, *, restored: bool, timeout_ms: int) -> Renewed:
    """Rewrite an access file with the same key and the current members. Raises as `renew`."""
    if not file.is_file():
        raise ControlError(
            f"--file: {printable(str(file))} is not a file",
            why="the access file is rewritten in place",
            try_="without --file, it renews the one that "
            + suggest("cluster use")
            + " has installed",
        )
    text = read_text(file, what="the access file", limit_bytes=LIMIT_BYTES)
    old = parse_access_file(text, str(file))
    ours = KnownMembers(cluster_id=old.cluster_id, index=old.index, members=old.members)
    known = _fetch(code, old.key_pair, timeout_ms)
    _check_replaces(ours, known, restored=restored or old.lacks_id)
    with DiskStep("write", file):
        replace_file(OS_FILES, file.resolve(), render_access_file(old.with_members(known)).encode())
    return Renewed.of(known, known.cluster_id if old.lacks_id else old.cluster_id)


def renew(
    cluster: ClusterView,
    code: HostCode,
    environ: Mapping[str, str],
    *,
    restored: bool,
    timeout_ms: int,
) -> Renewed:
    """Replace this machine's list of members with that of the code's node.

    With `restored`, a machine without nodes may switch to a cluster with another id.

    Raises:
        ControlError: the cluster does not use tcp, or a node here does not take the list (exit 2).
        Conflict: the node belongs to another cluster, or knows less than this machine (exit 5).
        Unavailable: it does not answer, has another key, or refuses ours (exit 6).
    """
    file, directory = cluster.file, cluster.directory
    if file.transport == "ipc":
        raise ControlError(f'cluster "{cluster.name}" has no keys', why="it is on one machine")
    keys = read_key_pair(directory)
    known = _fetch(code, keys, timeout_ms)
    if not is_context(file) and known.cluster_id != file.cluster_id:
        raise Conflict(
            f"{code.address.host} runs another cluster; nothing was changed",
            why="a node never changes its cluster, and a restored cluster is a new one",
            try_=suggest("cluster invite", on="a host of that cluster"),
        )
    ours = read_known(directory)
    if ours is None or ours.cluster_id != file.cluster_id:
        ours = KnownMembers(cluster_id=file.cluster_id, index=0, members=[])
    _check_replaces(ours, known, restored=restored)
    if names := {member.host for member in known.members if is_hostname(member.host)}:
        update_cached_ips(directory, look_up(names, FIRST_MS))
    if known.cluster_id != file.cluster_id:
        use_access(cluster.name, _access_with(cluster.name, keys, known), environ, restored=True)
    elif known.index >= ours.index:
        store_known(directory, known)
        _introduce(cluster, known, timeout_ms)
    return Renewed.of(known, file.cluster_id)


def _fetch(code: HostCode, keys: KeyPair, timeout_ms: int) -> KnownMembers:
    """Return the members and keys that the code's node knows."""
    host = code.address.host
    ips = look_up([host], FIRST_MS)[host]
    if not ips:
        raise Unavailable(
            f"cannot resolve {host}; nothing was changed", try_=f"getent hosts {host}"
        )
    endpoints = {ip: code.address._replace(host=ip).endpoint("ctl", code.key.hex()) for ip in ips}
    with ControlSockets(keys=keys) as sockets:
        for answer in sockets.ask_nodes(endpoints, GetKnown(), timeout_ms).values():
            if isinstance(answer, KnownReply):
                return answer.known
    raise Unavailable(
        f"{host} does not answer; nothing was changed",
        why="it is down, its key has changed since the code was printed, or it refuses this"
        " machine's key: that was revoked, its node was removed, or it is newer than the backup",
        try_=(
            GET_CODE,
            suggest("key list", on="that host", note="is this machine's key listed?"),
        ),
    )


def _check_replaces(ours: KnownMembers, theirs: KnownMembers, *, restored: bool) -> None:
    """Refuse the list of another cluster, unless that is meant, and one that is older than ours."""
    if theirs.cluster_id != ours.cluster_id:
        if not restored:
            raise Conflict(
                "this code is of another cluster; nothing was changed",
                why=f"its id is {theirs.cluster_id}, not {ours.cluster_id}. It accepts this key,"
                " so it may have been restored from a backup, and lack later writes",
                try_="to use that cluster from now on, repeat the command with --restored",
            )
    elif theirs.index < ours.index and _places(theirs.members) != _places(ours.members):
        raise Conflict(
            "that host's list of members is older than this one; nothing was changed",
            why=f"it knows the log up to index {theirs.index}, this machine up to {ours.index}",
            try_=suggest("host code", on="the leader's host"),
        )


def _places(members: list[KnownMember]) -> set[tuple[str, str, str]]:
    return {(member.member_id, member.address, member.key) for member in members}


def _access_with(name: str, keys: KeyPair, known: KnownMembers) -> AccessFile:
    """Return the access file of a key, with the label and role that it has in `known`."""
    row = next((key for key in known.keys if key.key == keys.public.hex()), None)
    if row is None:
        raise Conflict(
            "that cluster does not list this machine's key; nothing was changed",
            try_=suggest("key add LABEL", on="a host of the cluster"),
        )
    return AccessFile(
        cluster=name,
        cluster_id=known.cluster_id,
        label=row.label,
        role=Role.CLIENT if user_in(row.role) else Role(row.role),  # as in `add_key`
        secret=keys.secret.hex(),
        index=known.index,
        members=known.members,
    )


def _introduce(cluster: ClusterView, known: KnownMembers, timeout_ms: int) -> None:
    """Give the list to this host's running nodes. The others read it at their start."""
    local = [member.name for member in cluster.file.members]
    for name, answer in cluster.ask_all(local, Introduce(known), timeout_ms=timeout_ms).items():
        if isinstance(answer, ControlFailure):
            raise ControlError(
                f"the members are stored, but {name} does not take them while it runs",
                why=answer.message,
                try_=(
                    suggest("cluster down --here", note="stops this host's nodes"),
                    "then " + suggest("cluster up"),
                ),
            )
