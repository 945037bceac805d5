"""Rotation of this host's key: `host rekey`.

    1. rekey/{host.key,old}   store the new key and the old public key until the end
    2. the log                gives this host's members the new key; the old one is refused
    3. the nodes              stop
    4. host.key, cluster.toml get the new key; the nodes start again
    5. the log                revokes the old key, so that it cannot even request a join

It may be interrupted at any point; repeating the call resumes it. The host is cut off between steps
2 and 4, for the duration of a restart. So it begins only if enough of the others can confirm the
new key: see `announcement`.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path

import msgspec

from zraft.advice import Text, suggest
from zraft.cluster.control import Cluster
from zraft.cluster.provision.announcement import Announcement
from zraft.cluster.provision.keyring import change_keys
from zraft.cluster.provision.rekey_files import OLD_FILE, remove_staged, stage
from zraft.errors import ConfigError, ControlError, LockedError, NotRunning
from zraft.protocol.node import ChangeKeys
from zraft.protocol.results import Result
from zraft.storage.files import OS_FILES, DiskStep, replace_file
from zraft.topology.addresses import read_known
from zraft.topology.copies import StoppedCopy, why_stopped
from zraft.topology.keys import KEY_FILE, KeyPair, Role, new_key_pair, read_key_pair, write_key_pair
from zraft.topology.paths import (
    STAGING_DIRECTORY,
    ClusterFile,
    read_cluster,
    read_cluster_file,
    render_cluster_file,
)
from zraft.transport.control import error_of
from zraft.transport.deadlines import Deadline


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
