"""Rotation of this host's key: `host rekey`.

    1. rekey/{host.key,old}   store the new key and the old public key until the end
    2. the log                gives this host's members the new key; the old one is refused
    3. the nodes              stop
    4. host.key, cluster.toml get the new key; the nodes start again
    5. the log                revokes the old key, so that it cannot even request a join

It may be interrupted at any point; repeating the call resumes it. The host is cut off between steps
2 and 4, for the duration of a restart. So it begins only if enough of the others can confirm the
new key: see `Announcement`.
"""

import contextlib
import fcntl
import os
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path

import msgspec

from zraft import clock
from zraft.advice import Text, suggest
from zraft.cluster.connect.view import ASK_MS, POLL_MS
from zraft.cluster.control import Cluster
from zraft.cluster.health.conditions import Statuses, leader_status, members, unmet
from zraft.cluster.health.quorum import Electorate, in_contact
from zraft.cluster.members.leadership import NOT_LEADER
from zraft.cluster.provision.keyring import change_keys
from zraft.cluster.provision.rekey_files import OLD_FILE, remove_staged, stage
from zraft.errors import (
    ConfigError,
    ControlError,
    LockedError,
    MembershipRefused,
    NotRunning,
    Unavailable,
)
from zraft.protocol.node import ChangeHostKey, ChangeKeys, ControlFailure, GetStatus, NodeStatus
from zraft.protocol.results import Result
from zraft.storage.files import OS_FILES, DiskStep, replace_file
from zraft.topology.addresses import read_known
from zraft.topology.copies import StoppedCopy, why_stopped
from zraft.topology.keys import (
    KEY_FILE,
    KeyPair,
    Role,
    can_confirm_key,
    new_key_pair,
    read_key_pair,
    write_key_pair,
)
from zraft.topology.paths import (
    STAGING_DIRECTORY,
    ClusterFile,
    read_cluster,
    read_cluster_file,
    render_cluster_file,
)
from zraft.transport.control import ControlSockets, error_of
from zraft.transport.deadlines import Deadline

MISSING_TIMEOUT_MS = 5_000  # how long missing members are waited for: a restart is faster


class Rekeyed(Result, tag="zraft.host.rekey/1"):
    """This host's new public key, and its nodes."""

    cluster: str
    key: str
    nodes: list[str]
    warnings: list[str]


def rekey(
    name: str,
    environ: Mapping[str, str],
    timeout_ms: int,
    progress: Callable[[str], None],
    warn: Callable[[str], None] = lambda _text: None,
) -> Rekeyed:
    """Give this host another key. `warn` is called before any change.

    Raises:
        ControlError: this machine has no node of a lasting cluster over tcp (exit 2).
        NotRunning: this is a stopped copy of one of several hosts (exit 3).
        MembershipRefused: it would cost the quorum, or the leader refuses it (exit 5).
        Unavailable: no leader, or not in time; repeating the call resumes it (exit 6).
        LockedError: another call is in progress (exit 75).
    """
    deadline = Deadline(timeout_ms)
    warnings: list[str] = []

    def tell(text: Text) -> None:
        warnings.append(cluster.advisor.render(text))
        warn(warnings[-1])

    with contextlib.closing(Cluster.open(name, environ)) as cluster, _alone(cluster.directory):
        _check_possible(cluster.reload())
        aside = cluster.directory / STAGING_DIRECTORY
        keys = read_key_pair(aside) if (aside / KEY_FILE).exists() else None
        if keys is None or not _is_being_installed(cluster, keys):
            keys = _announce(cluster, keys, deadline, progress, tell)
            progress("restarting the nodes of this machine")
            cluster.down(here=True, timeout_ms=deadline.left_ms)
        _install(cluster.directory, keys)
        with contextlib.closing(Cluster.open(name, environ)) as rekeyed:
            _start(rekeyed, deadline)
            progress("revoking the old key")
            _revoke_old(rekeyed, aside, deadline)
    return Rekeyed(name, keys.public.hex(), [one.name for one in cluster.file.members], warnings)


@contextlib.contextmanager
def _alone(directory: Path) -> Iterator[None]:
    """Exclude a second call, which might announce one key while this one installs another."""
    with DiskStep("read", directory):
        fd = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        try:
            fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise LockedError(
                "another command is changing this machine's key", try_="wait until it has ended"
            ) from None
        yield
    finally:
        os.close(fd)


def _check_possible(file: ClusterFile) -> None:
    if file.transport == "ipc" or not file.members:
        raise ControlError(
            "this machine has no key of a host",
            why="it has no node of this cluster, or the cluster does not use tcp",
            try_=suggest("key revoke LABEL", on="a host of the cluster")
            + ", then "
            + suggest("key add LABEL"),
        )
    if file.ephemeral:
        raise ControlError(
            f'cluster "{file.name}" is ephemeral; nothing was changed',
            why="its nodes would have to stop, and that deletes their data",
            try_=suggest("cluster down") + ", then create it again: a new cluster has a new key",
        )


def _announce(
    cluster: Cluster,
    staged: KeyPair | None,
    deadline: Deadline,
    progress: Callable[[str], None],
    warn: Callable[[Text], None],
) -> KeyPair:
    """Do steps 1 and 2; return the new key, which stays the same across retries."""
    if isinstance(cluster.file, StoppedCopy) and read_cluster(cluster.link).elsewhere:
        raise NotRunning(  # a key that the other hosts have not heard of would lock it out
            f'cluster "{cluster.name}" is stopped; nothing was changed',
            why=why_stopped(cluster.file),
            try_=suggest("cluster up"),
        )
    keys = staged or new_key_pair()

    def begin(warnings: list[str]) -> None:
        for warning in (*warnings, _about_access_files(cluster)):
            warn(warning)
        if staged is None:
            stage(cluster.directory, keys, cluster.file.key)
        progress("announcing the new key")

    if cluster.file.elsewhere:
        Announcement(cluster, keys, begin, is_resumed=staged is not None).wait(deadline)
    else:
        begin([])
    return keys


def _about_access_files(cluster: Cluster) -> Text:
    known = read_known(cluster.directory)
    labels = sorted(key.label for key in known.keys if key.role != Role.JOIN) if known else []
    which = f" ({', '.join(labels)})" if labels else ""
    return (
        f"access files{which} name this host's old key, and need renewing once all their"
        " hosts have new keys: "
        + suggest("host code")
        + " prints the zraft cluster renew command for their machines"
    )


def _is_being_installed(cluster: Cluster, keys: KeyPair) -> bool:
    """Return whether an earlier call has written at least one of the two files of step 4."""
    with contextlib.suppress(ConfigError):  # an unusable key is not the new one
        if read_key_pair(cluster.directory) == keys:
            return True
    return cluster.file.key == keys.public.hex()


def _install(directory: Path, keys: KeyPair) -> None:
    """Install a key for the next start. No node of this host may be running with another one."""
    file = msgspec.structs.replace(read_cluster_file(directory), key=keys.public.hex())
    with DiskStep("write", directory):
        write_key_pair(directory, keys)
        replace_file(OS_FILES, directory / "cluster.toml", render_cluster_file(file).encode())


def _start(cluster: Cluster, deadline: Deadline) -> None:
    """Start this host's nodes. A node that was stopped on another host stays so."""
    names = [member.name for member in cluster.file.members]
    for result in cluster.act("start", names, timeout_ms=deadline.left_ms):
        if result.failure is not None:
            raise error_of(result.failure)


def _revoke_old(cluster: Cluster, aside: Path, deadline: Deadline) -> None:
    with DiskStep("read", aside):
        path = aside / OLD_FILE  # missing after an interruption of the removal below
        request = ChangeKeys(revoke=[path.read_text("ascii")]) if path.exists() else None
    change_keys(cluster, request, lambda _known: True, deadline.left_ms)
    with DiskStep("write", aside):
        remove_staged(cluster.directory)


class Announcement:
    """Puts a new key of this host into the log.

    A member refuses the old key as soon as its log has the change, committed or not. From then on
    this host takes no part until it has restarted with the new key, and it may do that only when
    the change can no longer be lost. So the change is sent only while enough of the others are in
    contact with the leader to confirm it (`can_confirm_key`). The leader checks that, too.

    One of them may fail just afterwards. The others then lack a quorum without this host, and wait
    for it. It goes ahead if it is a quorum together with those that have the change: their logs are
    the longest, so one of them leads next.
    """

    def __init__(
        self,
        cluster: Cluster,
        keys: KeyPair,
        begin: Callable[[list[str]], None],
        *,
        is_resumed: bool,
    ) -> None:
        """`begin` is called once, with warnings, before anything is changed."""
        self._cluster = cluster
        self._keys = keys
        self._begin = begin
        self._has_begun = False
        self._is_resumed = is_resumed
        self._local = {member.name for member in cluster.file.members}
        self._may_be_known = False  # another member may have the change
        self._missing_since_ms: int | None = None

    def wait(self, deadline: Deadline) -> None:
        """Wait until this host may restart with the new key.

        Raises:
            ControlError: no other host has a voter.
            MembershipRefused: too few of the others are up, or the leader refuses it.
            Unavailable: not in time.
        """
        with ControlSockets(keys=self._keys) as sockets:
            while True:
                aware = self._ask_with_new_key(sockets)
                statuses = self._ask_with_old_key()
                if aware and self._is_confirmed(aware, statuses):
                    return
                self._may_be_known |= bool(aware)
                why = self._advance(statuses, deadline)
                if deadline.over:
                    raise Unavailable(
                        f"the others do not know the new key after {deadline.timeout_ms} ms",
                        why=why,
                        try_=(
                            suggest("cluster status"),
                            "the same command again: it resumes the change",
                        ),
                    )
                clock.pause(POLL_MS)

    def _ask_with_new_key(self, sockets: ControlSockets) -> dict[str, NodeStatus]:
        """Return the statuses of the members that have the change: only they accept the key."""
        if not self._is_resumed and not self._may_be_known:
            return {}
        file = self._cluster.reload()
        endpoints = {member.name: file.endpoint(member.name, "ctl") for member in file.elsewhere}
        answers = sockets.ask_nodes(endpoints, GetStatus(), ASK_MS)
        return {name: one for name, one in answers.items() if isinstance(one, NodeStatus)}

    def _ask_with_old_key(self) -> Statuses:
        answers = self._cluster.ask_all(self._cluster.reload().names, GetStatus())
        return {name: one if isinstance(one, NodeStatus) else None for name, one in answers.items()}

    def _is_confirmed(self, aware: Mapping[str, NodeStatus], statuses: Statuses) -> bool:
        newest = max(aware.values(), key=lambda status: (status.term, status.config_index))
        voters = {*newest.voters}
        if can_confirm_key(aware, voters - self._local, members(newest, {}) - self._local):
            return True
        unaware = {name for name, status in statuses.items() if status} - self._local - {*aware}
        return not unaware and Electorate.of(newest).is_quorum({*aware, *self._local})

    def _advance(self, statuses: Statuses, deadline: Deadline) -> str:
        """Take the next step that is safe; return why the change is not done yet."""
        leader = leader_status(statuses)
        if leader is None:
            pending = "too few of them have confirmed it"
            return pending if self._may_be_known else unmet("leader", statuses)
        voters = {*leader.voters} - self._local
        if not voters:
            raise ControlError(
                "all voters are on this machine",
                why="the others could not confirm its new key",
                try_="let another host join first: " + suggest("cluster invite"),
            )
        others = members(leader, statuses) - self._local
        up = in_contact(leader, statuses) & others
        if not up & voters or not can_confirm_key(up, voters, others):
            return self._wait_for_missing(sorted(voters - up), deadline)
        self._missing_since_ms = None
        if not self._has_begun:
            self._has_begun = True
            # The leader takes the key only after a joint change, so outgoing voters do not count.
            pauses = not Electorate(leader.voters).is_quorum(up)
            self._begin(["writes stop until this machine's nodes have restarted"] if pauses else [])
        if leader.name in self._local:
            self._cluster.transfer_leadership(min(up & voters))
            return f"{leader.name} has handed over"
        return self._send(leader)

    def _wait_for_missing(self, missing: list[str], deadline: Deadline) -> str:
        """Return why the change has to wait; raise MembershipRefused once that has lasted."""
        why = f"the others must confirm the new key, and the leader lacks {', '.join(missing)}"
        if self._missing_since_ms is None:
            self._missing_since_ms = deadline.elapsed_ms
        lasts = deadline.over or deadline.elapsed_ms - self._missing_since_ms >= MISSING_TIMEOUT_MS
        if lasts and not self._may_be_known:
            raise MembershipRefused(
                "without this machine there would be no quorum; nothing was changed",
                why=why,
                try_=(
                    suggest("node start", ",".join(missing))
                    + "    or "
                    + suggest("cluster up")
                    + " there",
                    suggest("node remove", missing[0], note="if it will not return"),
                ),
            )
        return why

    def _send(self, leader: NodeStatus) -> str:
        request = ChangeHostKey(old=self._cluster.file.key, new=self._keys.public.hex())
        reply = self._cluster.ask_all([leader.name], request)[leader.name]
        if not isinstance(reply, ControlFailure):  # accepted, or the reply was lost
            self._may_be_known = True
            return "the change is in progress"
        # A leader that has taken the change refuses the old key, in which this request was sent.
        if reply.code != NOT_LEADER and not reply.passes and not self._may_be_known:
            raise error_of(reply)
        return reply.message
