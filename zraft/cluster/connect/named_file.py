"""Reaches the cluster of the access file that `ZRAFT_ACCESS_FILE` names.

That cluster has the reserved name `ACCESS_FILE_CLUSTER`. Its directory is a context without a key,
and only a cache: each process reads the key from the file, and asks the hosts which cluster they
run. So it also finds one that was restored with the same keys.
"""

import fcntl
import os
import tempfile
from collections.abc import Collection, Mapping
from pathlib import Path

from zraft import clock
from zraft.cluster.connect.contexts import context_file, store_known
from zraft.cluster.connect.credentials import NO_ID, AccessFile, parse_access_file
from zraft.cluster.connect.pasted import LIMIT_BYTES
from zraft.errors import ConfigError, Unavailable
from zraft.inputs.files import read_text
from zraft.protocol.node import GetKnown, KnownReply, NodeReply
from zraft.storage.files import OS_FILES, DiskStep, replace_file
from zraft.storage.private import make_private
from zraft.topology.addresses import KnownKey, KnownMembers, NodeAddress, read_known
from zraft.topology.hostnames import is_hostname, read_cached_ips, update_cached_ips
from zraft.topology.keys import KeyPair, keep_in_memory
from zraft.topology.paths import (
    ACCESS_FILE_CLUSTER,
    ACCESS_FILE_VARIABLE,
    cluster_dir,
    render_cluster_file,
)
from zraft.topology.resolver import FIRST_MS, RENEW_MS, look_up
from zraft.transport.control import ControlSockets

ASK_MS = 2_000
FRESH_MS = 5_000  # one command opens its cluster several times

_fresh_until_ms: dict[Path, int] = {}


def refresh(environ: Mapping[str, str]) -> None:
    """Bring the directory of the access file's cluster up to date.

    Raises:
        ConfigError, ForeignDataError: the variable names no access file (exit 78, 65).
        StorageError: the cache cannot be written (exit 74).
        Unavailable: the file was made before its cluster, and no host has answered yet (exit 6).
    """
    directory = cluster_dir(ACCESS_FILE_CLUSTER, environ)
    if clock.now_ms() >= _fresh_until_ms.get(directory, 0):
        _connect(_read(environ), directory, environ)
        _fresh_until_ms[directory] = clock.now_ms() + FRESH_MS


def cluster_name(environ: Mapping[str, str]) -> str:
    """Return what the access file calls its cluster."""
    return _read(environ).cluster


def may_be_first_start(environ: Mapping[str, str]) -> bool:
    """Return whether the hosts of the access file may still create their cluster."""
    return clock.wall_time_ns() < _read(environ).create_until * 10**9


def completed(access: AccessFile) -> AccessFile:
    """Give a file that was made before its cluster the id and the members; Unavailable (exit 6)."""
    if not access.lacks_id:
        return access
    nodes = {(NodeAddress.parse(member.address), member.key) for member in access.members}
    with tempfile.TemporaryDirectory() as cache:
        known = _ask(nodes, access.key_pair, Path(cache))
    if known is None:
        raise _never_reached(access)
    return access.with_members(known)


def _never_reached(access: AccessFile) -> Unavailable:
    return Unavailable(
        f"none of {', '.join(member.host for member in access.members)} answers; nothing was sent",
        why="the cluster is down, out of reach or not created yet, or it refuses this file's key",
        try_="start the hosts, and read their logs",
    )


def _read(environ: Mapping[str, str]) -> AccessFile:
    path = environ.get(ACCESS_FILE_VARIABLE, "")
    if not os.path.isfile(path):  # noqa: PTH113  # Path's raises on a long name
        is_text = "\n" in path or "secret = " in path  # which must stay out of logs
        raise ConfigError(
            f"{ACCESS_FILE_VARIABLE} names no file",
            why="it holds a file's text instead of its path"
            if is_text
            else f'"{path}" is missing, out of reach, or not a regular file',
            try_="set it to the path of an access file, or unset it",
        )
    text = read_text(Path(path), what="the access file", limit_bytes=LIMIT_BYTES, error=ConfigError)
    return parse_access_file(text, path)


def _connect(access: AccessFile, directory: Path, environ: Mapping[str, str]) -> None:
    """Write the context. If no host answers, it has the last members that are known."""
    for path in (directory.parents[1], directory.parent, directory):
        make_private(path)
    keys = access.key_pair
    keep_in_memory(directory, keys)
    last = read_known(directory) or KnownMembers(
        cluster_id=access.cluster_id,
        index=access.index,
        members=access.members,
        keys=[KnownKey(keys.public.hex(), access.role, access.label)],
    )
    members = (one for one in (*access.members, *last.members) if one.address)
    nodes = {(NodeAddress.parse(one.address), one.key) for one in members}
    known = _ask(nodes, keys, directory) or last
    if access.lacks_id and known.cluster_id == NO_ID:
        raise _never_reached(access)
    file = context_file(directory, known.cluster_id, keys, environ)
    with DiskStep("write", directory), (directory / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # the workers of a web server start together
        store_known(directory, known)
        replace_file(OS_FILES, directory / "cluster.toml", render_cluster_file(file).encode())


def _ask(
    nodes: Collection[tuple[NodeAddress, str]], keys: KeyPair, directory: Path
) -> KnownMembers | None:
    """Return the members of the cluster that most of these nodes are in; None if none answers.

    Each node has an address and a public key. One host may still run the cluster from before a
    restore, so the first answer is not enough.
    """
    ips = read_cached_ips(directory)
    if names := {address.host for address, _ in nodes if is_hostname(address.host)}:
        ips = update_cached_ips(directory, look_up(names, RENEW_MS if ips else FIRST_MS))
    endpoints = {address.at(ips).endpoint("ctl", key) for address, key in nodes}
    with ControlSockets(keys=keys) as sockets:
        answers = sockets.send_to_nodes(endpoints, GetKnown()).finish(
            ASK_MS, is_enough=lambda found: 2 * len(_largest_group(found)) > len(endpoints)
        )
    return max(_largest_group(answers), key=lambda known: known.index, default=None)


def _largest_group(answers: Mapping[str, NodeReply]) -> list[KnownMembers]:
    by_cluster: dict[str, list[KnownMembers]] = {}
    for answer in answers.values():
        if isinstance(answer, KnownReply) and answer.known.members:
            by_cluster.setdefault(answer.known.cluster_id, []).append(answer.known)
    return max(by_cluster.values(), key=len, default=[])
