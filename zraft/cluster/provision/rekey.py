"""Rotation of this host's key: `host rekey`.

    1. rekey/{host.key,old}   store the new key and the old public key until the end
    2. the log                gives this host's members the new key; the old one is refused
    3. the nodes              stop
    4. host.key, cluster.toml get the new key; the nodes start again
    5. the log                revokes the old key, so that it cannot even request a join

It may be interrupted between any two steps; repeating the call resumes it. The host is cut off
between steps 2 and 4, for the duration of a restart.
"""

from __future__ import annotations

import shutil
from collections.abc import Callable, Mapping
from pathlib import Path

import msgspec

from zraft import clock
from zraft.cluster.conditions import leader_status, majority, unmet
from zraft.cluster.control import Cluster
from zraft.cluster.leadership import NOT_LEADER
from zraft.cluster.provision.keyring import change_keys
from zraft.cluster.up import UpSpec
from zraft.cluster.view import POLL_MS
from zraft.errors import ControlError, Unavailable
from zraft.protocol.node import (
    ChangeHostKey,
    ChangeKeys,
    ControlFailure,
    GetKnown,
    KnownReply,
    NodeStatus,
)
from zraft.storage.files import OS_FILES, PRIVATE_DIRECTORY, DiskStep, replace_file
from zraft.topology.addresses import Known
from zraft.topology.keys import KEY_FILE, KeyPair, new_key_pair, read_key_pair, write_key_pair
from zraft.topology.paths import read_cluster_file, render_cluster_file
from zraft.transport.control import ControlSockets, error_of
from zraft.transport.deadlines import Deadline

STAGING_DIRECTORY = "rekey"
OLD_FILE = "old"
ASK_MS = 500


def rekey(
    name: str, environ: Mapping[str, str], timeout_ms: int, progress: Callable[[str], None]
) -> str:
    """Give this host another key; return it, in hex digits.

    Raises:
        ControlError: this machine has no node of a cluster over tcp (exit 2).
        MembershipRefused: the leader refuses it (exit 5).
        Unavailable: no leader, or not in time; repeating the call resumes it (exit 6).
    """
    deadline = Deadline(timeout_ms)
    cluster = Cluster.open(name, environ)
    if cluster.file.transport == "ipc" or not cluster.file.members:
        raise ControlError(
            "this machine has no key of a host",
            why="it has no node of this cluster, or the cluster does not use tcp",
            try_="on a host of the cluster: zraft key revoke LABEL, then zraft key add LABEL",
        )
    aside = cluster.directory / STAGING_DIRECTORY
    keys = _next_keys(aside, cluster.file.key)
    if cluster.file.key != keys.public.hex():
        if cluster.file.elsewhere:
            progress("announcing the new key")
            _Announcement(cluster, keys).wait(deadline)
        progress("restarting the nodes of this machine")
        cluster.down(here=True, timeout_ms=deadline.left_ms)
        _install(cluster.directory, keys)
    Cluster.up(UpSpec(name=name, timeout_ms=deadline.left_ms), environ)
    progress("revoking the old key")
    old = (aside / OLD_FILE).read_text("ascii")
    cluster = Cluster.open(name, environ)
    change_keys(cluster, ChangeKeys(revoke=[old]), lambda _known: True, deadline.left_ms)
    shutil.rmtree(aside)
    return keys.public.hex()


def _next_keys(aside: Path, old: str) -> KeyPair:
    """Return the new key, which stays the same across retries."""
    with DiskStep("write", aside):
        aside.mkdir(mode=PRIVATE_DIRECTORY, exist_ok=True)
        if not (aside / KEY_FILE).exists():
            replace_file(OS_FILES, aside / OLD_FILE, old.encode())
            write_key_pair(aside, new_key_pair())
    return read_key_pair(aside)


def _install(directory: Path, keys: KeyPair) -> None:
    """Install a key for the next start. No node of this host may be running."""
    file = msgspec.structs.replace(read_cluster_file(directory), key=keys.public.hex())
    with DiskStep("write", directory):
        write_key_pair(directory, keys)
        replace_file(OS_FILES, directory / "cluster.toml", render_cluster_file(file).encode())


class _Announcement:
    """Puts the new key into the log."""

    def __init__(self, cluster: Cluster, keys: KeyPair) -> None:
        self._cluster = cluster
        self._keys = keys
        self._local = {member.name: member.member_id for member in cluster.file.members}
        self._others = {
            member.name: cluster.file.reach(member).endpoint("ctl", member.key)
            for member in cluster.file.elsewhere
        }

    def wait(self, deadline: Deadline) -> None:
        """Wait until a majority of the other members has the new key.

        Raises:
            MembershipRefused: the leader refuses it.
            Unavailable: not in time.
        """
        why = ""
        with ControlSockets(keys=self._keys) as sockets:
            while not self._is_known(sockets):
                if deadline.over:
                    raise Unavailable(
                        f"the others do not know the new key after {deadline.timeout_ms} ms",
                        why=why,
                        try_=(
                            "zraft cluster status",
                            "the same command again: it resumes the change",
                        ),
                    )
                why = self._advance()
                clock.pause(POLL_MS)

    def _is_known(self, sockets: ControlSockets) -> bool:
        answers = sockets.ask_nodes(self._others, GetKnown(), ASK_MS).values()
        knowing = [
            one for one in answers if isinstance(one, KnownReply) and self._has_new_key(one.known)
        ]
        return len(knowing) >= majority(self._others)

    def _advance(self) -> str:
        """Send the change to the leader, if there is one; return why it is not done yet."""
        try:
            statuses = self._cluster.statuses()
        except ControlError:  # some nodes refuse the old key, so they have the new one
            return "the change is not committed yet"
        leader = leader_status(statuses)
        return unmet("leader", statuses) if leader is None else self._ask(leader)

    def _has_new_key(self, known: Known) -> bool:
        new = self._keys.public.hex()
        return any(m.member_id in self._local.values() and m.key == new for m in known.members)

    def _ask(self, leader: NodeStatus) -> str:
        """Send the change to the leader, moving leadership off this host first; return a status."""
        if leader.name in self._local:
            others = [voter for voter in leader.voters if voter in self._others]
            if not others:
                raise ControlError(
                    "all voters are on this machine",
                    why="the others could not confirm its new key",
                    try_="let another host join first: zraft cluster invite",
                )
            self._cluster.transfer_leadership(others[0])
            return f"{leader.name} has handed over"
        request = ChangeHostKey(old=self._cluster.file.key, new=self._keys.public.hex())
        reply = self._cluster.ask_all([leader.name], request)[leader.name]
        if isinstance(reply, ControlFailure) and reply.code != NOT_LEADER:
            if not reply.passes:
                raise error_of(reply)
            return reply.message
        return "the change is in progress"
