"""The directories of a cluster. Only this module creates and removes those with data.

    STATE/<name>              the cluster's directory, or a link to where `--dir` or `--ephemeral`
    STATE/<name>/supervisor   put it
    RUN/zraft/<8 hex>         its sockets

Every directory must belong to the user, be private (0700) and not be a link. Anything else is
refused (78), because write access there is enough to impersonate a node. A disk failure is a
StorageError (74). Removal deletes only what zraft created: other files in a `--dir` stay, and
so does another cluster that lies inside this one.
"""

import contextlib
import os
import tempfile
from pathlib import Path
from typing import NamedTuple

import msgspec

from zraft.advice import suggest
from zraft.cluster.checks.refusals import check_same_directory
from zraft.cluster.connect.supervisors.record import LockFile, supervisor_dir
from zraft.cluster.lifecycle.aliases import claim
from zraft.cluster.provision.container import is_own_volume
from zraft.cluster.provision.rekey_files import remove_staged
from zraft.errors import ControlError, StorageError, ZraftError
from zraft.storage.directory import BOOT_FILE, MEMBER_FILE, WAL_DIRECTORY, open_member
from zraft.storage.files import OS_FILES, PRIVATE_DIRECTORY, write_new_file
from zraft.storage.private import disk_errors, make_private, not_private, sync_names
from zraft.system.locks import LOCK_FILE
from zraft.system.procfs import volatile_kind
from zraft.topology.addresses import ENDPOINT_KINDS, KNOWN_FILE, WEB_FILE
from zraft.topology.hostnames import NAMES_FILE
from zraft.topology.keys import KEY_FILE
from zraft.topology.paths import (
    EPHEMERAL_PREFIX,
    FIRST_START_FILE,
    JOINING_FILE,
    REPLACING_PREFIX,
    ClusterFile,
    check_cluster_name,
    missing_target,
)

_OF_A_NODE = frozenset({MEMBER_FILE, BOOT_FILE, WAL_DIRECTORY, LOCK_FILE, "log.jsonl", "err"})


class ClusterDirs(NamedTuple):
    """A cluster's entry in STATE and the real directory behind it."""

    link: Path
    directory: Path

    @property
    def name(self) -> str:
        """Return the cluster's name."""
        return self.link.name


def _make_root(path: Path) -> None:
    """Create STATE, or accept an existing one that no other user can write to."""
    with disk_errors(path):
        path.mkdir(mode=PRIVATE_DIRECTORY, parents=True, exist_ok=True)
        seen = path.stat()
    if (seen.st_uid != os.getuid() or seen.st_mode & 0o022) and not is_own_volume(path):
        raise not_private(path, "others can write there", "set ZRAFT_HOME to a directory of yours")


def make_cluster_dirs(link: Path, *, data: Path | None, ephemeral: bool) -> ClusterDirs:
    """Return the cluster's directories, creating what is missing. Idempotent and crash-safe.

    Args:
        link: STATE/<name>.
        data: the data directory (`--dir`); None to keep the data at `link`.
        ephemeral: a new cluster gets a temporary directory.

    Raises:
        ControlError: the cluster already exists elsewhere, or `data` contains other files.
        ConfigError, StorageError: see `make_private`.
    """
    check_cluster_name(link.name)
    _make_root(link.parent)
    if link.is_symlink() and _is_lost_ephemeral(link):
        with disk_errors(link):
            link.unlink()
    if not os.path.lexists(link):
        _make_new(link, data=data, ephemeral=ephemeral)
    if lost := missing_target(link):
        raise lost
    dirs = ClusterDirs(link, Path(os.path.realpath(link)))
    if data is not None:
        check_same_directory(link, data)
    make_private(dirs.directory)
    make_private(supervisor_dir(dirs.directory))
    sync_names(link, supervisor_dir(dirs.directory))
    return dirs


def _make_new(link: Path, *, data: Path | None, ephemeral: bool) -> None:
    if ephemeral:
        with disk_errors(Path(tempfile.gettempdir())):
            target = Path(tempfile.mkdtemp(prefix=EPHEMERAL_PREFIX))
    elif data is not None:
        target = Path(os.path.realpath(data))
        make_private(target)
        _check_unused(target, link.name)
    else:
        make_private(link)
        return
    try:
        with disk_errors(link):
            link.symlink_to(target)
    except StorageError as error:
        if ephemeral:
            target.rmdir()
        if not isinstance(error.__cause__, FileExistsError):
            raise  # but if another process created the link concurrently, use its link


def _check_unused(target: Path, name: str) -> None:
    found = sorted({*os.listdir(target)} - {"supervisor", "lost+found"})  # it may be a mount point
    if found and "cluster.toml" not in found:
        raise ControlError(
            f"{target} is in use",
            why=f"it holds {', '.join(found[:3])}, which is not a cluster's",
            try_="an empty or new directory: " + suggest("cluster up --dir NEW", cluster=name),
        )


def _is_lost_ephemeral(link: Path) -> bool:
    target = Path(os.readlink(link))
    return target.name.startswith(EPHEMERAL_PREFIX) and not target.exists()


def write_lock_file(
    dirs: ClusterDirs, cluster: ClusterFile | None, endpoint: str, version: str
) -> None:
    """Write our pid and endpoint to the lock file, in place: its inode carries the lock."""
    owner = os.fsencode(claim(dirs.link, cluster) or "").decode(errors="replace")
    content = LockFile(os.getpid(), endpoint, version, owner)
    path = supervisor_dir(dirs.directory) / LOCK_FILE
    write_new_file(OS_FILES, path, msgspec.json.encode(content) + b"\n")


def remove_sockets(cluster: ClusterFile) -> None:
    """Remove every socket of a cluster that has no process any more, and their directory."""
    directory = Path(cluster.socket_dir)
    for name in cluster.names:
        remove_sockets_of(cluster, name)
    with contextlib.suppress(FileNotFoundError):
        os.unlink(directory / "s.ctl")
    with contextlib.suppress(OSError):  # there are files that we did not make: they stay
        directory.rmdir()


def remove_sockets_of(cluster: ClusterFile, name: str) -> None:
    """Remove the sockets of a node that has no process any more."""
    for kind in ENDPOINT_KINDS:
        with contextlib.suppress(FileNotFoundError):
            os.unlink(Path(cluster.socket_dir) / f"{name}.{kind}")
    cluster.local_socket(name).unlink(missing_ok=True)


def remove_data(dirs: ClusterDirs, cluster: ClusterFile | None) -> list[Path]:
    """Delete everything that was made for a cluster, and its entries in STATE.

    No node may be running. The cluster file is deleted first, so what a crash leaves behind is no
    longer a cluster. If `cluster` is None, none was created yet, and only the supervisor's files
    are deleted. Returns what `delete_member` has left alone.
    """
    directory = dirs.directory
    if cluster is None and (directory / "cluster.toml").exists():
        return []
    if cluster is None and any(directory.glob(f"*/{MEMBER_FILE}")):
        return []  # only their cluster file is lost, and the key has no other copy
    files = ["cluster.toml", KEY_FILE, KNOWN_FILE, NAMES_FILE, WEB_FILE, JOINING_FILE]
    if cluster is None and (directory / JOINING_FILE).exists():
        files = []  # the log may have this host's key and id already
    kept = []
    with disk_errors(directory):
        for name in (*files, FIRST_START_FILE):
            (directory / name).unlink(missing_ok=True)
            (directory / f"{name}.tmp").unlink(missing_ok=True)
            for temporary in directory.glob(f"{name}.*.tmp"):  # of a file with several writers
                temporary.unlink(missing_ok=True)
        if cluster is not None:
            sync_names(directory / "cluster.toml")  # or it could return, without its members
            for path in _made_for(directory, cluster):
                kept += delete_member(path, cluster.cluster_id)
            for note in directory.glob(f"{REPLACING_PREFIX}*"):
                if not note.is_dir():
                    note.unlink(missing_ok=True)
            if cluster.key:
                remove_staged(directory)
        with contextlib.suppress(OSError):  # a helper may still write its last line there
            kept += delete_own(supervisor_dir(directory), cluster.cluster_id if cluster else "")
        for entry in dirs.link.parent.glob("*"):  # an alias would lead to the next cluster there
            if entry.is_symlink() and Path(os.path.realpath(entry)) == directory:
                entry.unlink(missing_ok=True)
        with contextlib.suppress(OSError):  # other files of the user's are in there: they stay
            directory.rmdir()
    return kept


def _made_for(directory: Path, cluster: ClusterFile) -> list[Path]:
    """Return what the members left. Names from the cluster file never lead out of `directory`."""
    names = {*cluster.names, *(member.data for member in cluster.former)}
    names |= {f".{name}.new" for name in names}
    return [path for path in sorted(directory.glob("*")) if path.name in names and path.is_dir()]


def delete_member(path: Path, cluster_id: str) -> list[Path]:
    """Delete a member's directory as `delete_own` does, unless it has none of a node's files.

    Then it is the user's, and was in the way of a new node with the same name.
    """
    found = set() if path.is_symlink() or not path.is_dir() else {*os.listdir(path)}
    return [path] if found and not found & _OF_A_NODE else delete_own(path, cluster_id)


def delete_own(path: Path, cluster_id: str) -> list[Path]:
    """Delete a tree, except for what belongs to other clusters; return what was left alone.

    That is the directory of a cluster or of another cluster's member, at any depth, and whatever
    a link leads to. Raises OSError.
    """
    if path.is_symlink():
        behind = [Path(os.path.realpath(path))] if path.is_dir() else []
        path.unlink()
        return behind
    if not path.is_dir():
        path.unlink(missing_ok=True)
        return []
    if _is_of_another_cluster(path, cluster_id):
        return [path]
    kept = [left for child in sorted(path.iterdir()) for left in delete_own(child, cluster_id)]
    if not any(left.is_relative_to(path) and left.exists() for left in kept):
        path.rmdir()
    return kept


def _is_of_another_cluster(directory: Path, cluster_id: str) -> bool:
    if (directory / "cluster.toml").exists():
        return True
    try:
        return f"{open_member(directory).cluster_id:016x}" != cluster_id
    except ZraftError:  # not a member's directory, or a damaged one of ours
        return False


def durability_warning(dirs: ClusterDirs, *, ephemeral: bool) -> str | None:
    """Return a warning if the data is on a volatile file system and not `ephemeral`."""
    kind = volatile_kind(dirs.directory)
    if ephemeral or not kind:
        return None
    return (
        f"{dirs.directory} is on {kind}: writes survive a crash of processes, "
        "not of the machine or its container; --dir DIR puts the data elsewhere"
    )
