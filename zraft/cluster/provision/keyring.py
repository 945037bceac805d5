"""Adding, listing and revoking the keys of clients, operators and invitations.

The keys are stored in the log. A change is resent until the leader has applied it. A lost reply or
a new leader is harmless, because adding and revoking a key are idempotent.
"""

from collections.abc import Callable

import msgspec

from zraft.advice import suggest
from zraft.cluster.connect.credentials import AccessFile, JoinCode
from zraft.cluster.connect.pasted import QUOTES, unquoted
from zraft.cluster.connect.view import ClusterView, NotYet, portable_name, with_leader
from zraft.cluster.health.conditions import Statuses
from zraft.cluster.members.leadership import NOT_LEADER
from zraft.errors import ControlError, NotFound
from zraft.protocol.node import (
    Accepted,
    ChangeKeys,
    ControlFailure,
    GetKnown,
    KnownReply,
    NewKey,
    NodeReply,
    NodeRequest,
    NodeStatus,
)
from zraft.protocol.results import Result
from zraft.text import printable
from zraft.topology.addresses import KnownKey, KnownMembers, NodeAddress
from zraft.topology.keys import Role, new_key_pair, user_role
from zraft.topology.paths import ClusterFile
from zraft.transport.control import error_of
from zraft.transport.deadlines import Deadline

INVITATION_MS = 3_600_000
MAX_LABEL = 64  # bytes, as the replicated table has it
SHORTEST_KEY = 8  # hex digits that select one


def has_key_table(cluster: ClusterFile) -> bool:
    """Return whether anything checks keys. Over ipc, only an etcd API with a CA does."""
    return cluster.transport == "tcp" or bool(cluster.settings.get("etcd", {}).get("ca"))


def known_keys(cluster: ClusterView, timeout_ms: int) -> KnownMembers:
    """Return the leader's table of members and keys. Raises as `add_key`."""
    return change_keys(cluster, None, lambda _known: True, timeout_ms)


class KeyRow(msgspec.Struct):
    """A key that has access. That of a host has its address as the label."""

    label: str
    role: str
    key: str
    nodes: list[str] = []


class KeyList(Result, tag="zraft.key.list/1"):
    """The result of `key list`: hosts first."""

    keys: list[KeyRow]


def list_keys(cluster: ClusterView, timeout_ms: int) -> KeyList:
    """Return the keys that have access. Raises as `add_key`."""
    known = known_keys(cluster, timeout_ms)
    hosts: dict[str, KeyRow] = {}
    for member in known.members:
        if member.key:
            row = hosts.setdefault(member.key, KeyRow(member.host, Role.HOST, member.key))
            row.nodes.append(member.name)
    return KeyList([*hosts.values(), *(KeyRow(one.label, one.role, one.key) for one in known.keys)])


def add_key(
    cluster: ClusterView, label: str, role: Role, timeout_ms: int, *, user: int = 0
) -> AccessFile:
    """Authorize a new key, and return its access file.

    With the id of a `user`, the key has that user's rights. The file still names `role`, so that
    older clients can read it.

    Raises:
        ControlError: the label is taken, or the cluster has no keys: it runs over ipc (exit 2).
        Unavailable: no leader, or not in time (exit 6).
    """
    if cluster.file.transport == "ipc":
        raise _no_keys(cluster)
    keys = new_key_pair()
    new = NewKey(key=keys.public.hex(), role=user_role(user) if user else role, label=label)
    known = add_row(cluster, new, timeout_ms)
    return AccessFile(
        cluster=portable_name(cluster),
        cluster_id=known.cluster_id,
        label=label,
        role=role,
        secret=keys.secret.hex(),
        index=known.index,
        members=known.members,
    )


def invite(cluster: ClusterView, *, for_ms: int, uses: int, timeout_ms: int) -> JoinCode:
    """Authorize a new key with the role `join`, and return its code. Raises as `add_key`."""
    if cluster.file.transport == "ipc":
        raise _no_keys(cluster)
    keys = new_key_pair()
    new = NewKey(
        key=keys.public.hex(), role=Role.JOIN, label="invitation", for_ms=for_ms, uses=uses
    )
    known = authorize_keys(cluster, [new], timeout_ms)
    file = cluster.file
    if file.members:
        return JoinCode(file.host, file.base_port, bytes.fromhex(file.key), keys.secret)
    member = next(member for member in known.members if member.key)
    address = NodeAddress.parse(member.address)
    return JoinCode(address.host, address.first_port, bytes.fromhex(member.key), keys.secret)


def add_row(cluster: ClusterView, new: NewKey, timeout_ms: int, *, level: int = 0) -> KnownMembers:
    """Add a key or an etcd credential under a label that is not taken. Raises as `add_key`.

    It waits until the cluster has reached `level`.
    """
    if any(key.label == new.label for key in known_keys(cluster, timeout_ms).keys):
        raise ControlError(
            f'there is a key "{new.label}" already',
            why="its file was printed once, and is not kept here",
            try_=(
                suggest("host code", note="if that file is outdated, or from before a restore"),
                suggest("key revoke", new.label, note="if it is lost; then add the key again"),
                suggest("key list"),
            ),
        )
    return authorize_keys(cluster, [new], timeout_ms, level=level)


def authorize_keys(
    cluster: ClusterView, new: list[NewKey], timeout_ms: int, *, level: int = 0
) -> KnownMembers:
    """Add keys to the log; return the table of members and keys once that is applied."""

    def has_all(known: KnownMembers) -> bool:
        return {row.key for row in new} <= {row.key for row in known.keys}

    return change_keys(cluster, ChangeKeys(add=new), has_all, timeout_ms, level=level)


def revoke_keys(cluster: ClusterView, which: str, timeout_ms: int) -> list[KnownKey]:
    """Revoke the keys with a label, or the one that begins with these digits; return them.

    Raises:
        NotFound: there is none (exit 4).
        ControlError: it is a host's (exit 2).
        Unavailable: no leader, or not in time (exit 6).
    """
    known = known_keys(cluster, timeout_ms)
    digits = "".join(unquoted(which).split()).strip(f"{QUOTES}….").lower()  # `key list` adds …
    is_key = len(digits) >= SHORTEST_KEY
    found = [key for key in known.keys if key.label == which]
    found = found or [key for key in known.keys if is_key and key.key.startswith(digits)]
    hosts = [member.name for member in known.members if is_key and member.key.startswith(digits)]
    if hosts:
        raise ControlError(
            f"{digits} is the key of the host of {', '.join(hosts)}",
            why="a host's key is revoked when its last node is removed",
            try_=(suggest("node remove", hosts[0]), suggest("host rekey", on="that machine")),
        )
    if not found:
        raise NotFound(f'no key "{printable(which)}"', try_=suggest("key list"))
    gone = {key.key for key in found}
    change_keys(
        cluster,
        ChangeKeys(revoke=sorted(gone)),
        lambda known: gone.isdisjoint(key.key for key in known.keys),
        timeout_ms,
    )
    return found


def change_keys(
    cluster: ClusterView,
    request: ChangeKeys | None,
    reached: Callable[[KnownMembers], bool],
    timeout_ms: int,
    *,
    level: int = 0,
) -> KnownMembers:
    """Resend a change until the leader has applied it; return its table of members and keys."""
    if not has_key_table(cluster.file):
        raise _no_keys(cluster)
    sent: tuple[str, int] | None = None  # to which leader of which term
    index = 0  # of its entry

    def ask(name: str, query: NodeRequest) -> NodeReply | None:
        reply = cluster.ask_all([name], query)[name]
        lasting = isinstance(reply, ControlFailure) and not reply.passes
        if isinstance(reply, ControlFailure) and lasting and reply.code != NOT_LEADER:
            raise error_of(reply)
        return reply

    @with_leader
    def done(leader: NodeStatus, statuses: Statuses) -> KnownMembers | NotYet:
        nonlocal sent, index
        if leader.level < level:
            return NotYet(f"that needs level {level}: the cluster's status names nodes to upgrade")
        if request is not None and sent != (leader.name, leader.term):
            reply = ask(leader.name, request)
            if isinstance(reply, ControlFailure):
                return NotYet(reply.message)
            if isinstance(reply, Accepted):
                sent, index = (leader.name, leader.term), reply.index
        answer = ask(leader.name, GetKnown())
        if isinstance(answer, KnownReply) and answer.known.index >= index and reached(answer.known):
            return answer.known
        return NotYet(f"{leader.name} has not applied it yet")

    return cluster.watch(done, Deadline(timeout_ms), "the keys were not changed")


def _no_keys(cluster: ClusterView) -> ControlError:
    return ControlError(
        f'cluster "{cluster.name}" has no keys for other machines',
        why="it is on one machine, and only its owner's processes can reach it",
        try_=(
            suggest("cluster down") + ", then: " + suggest("cluster up --host ADDRESS"),
            "for credentials at the etcd API, give cluster up --etcd-ca FILE",
        ),
    )
