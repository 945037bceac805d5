"""`host keys --into`: all keys of a cluster that does not exist yet.

    DIR/hosts.toml    for the hosts. It lets the first one create the cluster, for a day
    DIR/app.zraft     an access file for the application
    DIR/admin.zraft   one for the jobs that release and back up

Only the directory is private. Compose mounts each file by itself, with its owner and mode, into a
container that runs as another user.
"""

from __future__ import annotations

import contextlib
from pathlib import Path

from msgspec.structs import replace

from zraft import clock
from zraft.advice import quoted
from zraft.cluster.connect.credentials import ADVANCE_FORMAT, NO_ID, AccessFile, render_access_file
from zraft.cluster.provision.hosts_file import FIRST_START_FORMAT, HostsFile, render_hosts_file
from zraft.errors import Conflict
from zraft.storage.files import PRIVATE_DIRECTORY, DiskStep
from zraft.storage.private import sync_names
from zraft.system.files import fsync
from zraft.topology.addresses import KnownMember, NodeAddress
from zraft.topology.keys import new_key_pair

CREATE_FOR_S = 86_400
_READABLE = 0o644
# The files that mark a directory which a tool packs, each with that tool's list of exceptions.
_PACKED = {
    "Dockerfile": ".dockerignore",
    "Containerfile": ".dockerignore",
    "Chart.yaml": ".helmignore",
}


def write_keys(hosts: HostsFile, cluster: str, directory: Path) -> HostsFile:
    """Write the three files into a new or empty directory; return the hosts file.

    Raises:
        Conflict: the directory has files; nothing was changed (exit 5).
        StorageError: a disk operation failed, and no file is left (exit 74).
    """
    app, admin = new_key_pair(), new_key_pair()
    hosts = replace(
        hosts,
        format=FIRST_START_FORMAT,
        create_until=clock.wall_time_ns() // 10**9 + CREATE_FOR_S,
        app_key=app.public.hex(),
        admin_key=admin.public.hex(),
    )
    members = [
        KnownMember(f"n{number}", NO_ID, str(NodeAddress(host.address, host.port, 0)), host.key)
        for number, host in enumerate(hosts.hosts, 1)
    ]
    texts = {".gitignore": "*\n", "hosts.toml": render_hosts_file(hosts)}
    for (label, role, _), keys in zip(hosts.access_keys, (app, admin), strict=True):
        access = AccessFile(
            format=ADVANCE_FORMAT,
            cluster=cluster,
            cluster_id=NO_ID,
            label=label,
            role=role,
            secret=keys.secret.hex(),
            index=0,
            create_until=hosts.create_until,
            members=members,
        )
        texts[f"{label}.zraft"] = render_access_file(access)
    with DiskStep("write", directory):
        _write_all_or_none(directory, texts)
    return hosts


def _write_all_or_none(directory: Path, texts: dict[str, str]) -> None:
    with contextlib.suppress(FileExistsError):
        directory.mkdir(mode=PRIVATE_DIRECTORY, parents=True)
    if not directory.is_dir() or any(directory.iterdir()):
        wanted = "empty" if directory.is_dir() else "a directory"
        raise Conflict(
            f"{directory} is not {wanted}; nothing was written",
            why="it may hold the only copy of a cluster's keys",
            try_="--into with the name of a new directory",
        )
    directory.chmod(PRIVATE_DIRECTORY)
    with contextlib.ExitStack() as undo:
        for name, text in texts.items():
            path = directory / name
            with path.open("x", encoding="utf-8") as file:
                undo.callback(path.unlink)
                path.chmod(_READABLE)
                file.write(text)
                file.flush()
                fsync(file.fileno())
        undo.pop_all()
    sync_names(directory / "hosts.toml")


def packing_warnings(directory: Path) -> list[str]:
    """Name the images and charts that may get the keys: only git obeys a file inside `DIR`."""
    directory = directory.resolve()
    warnings = []
    for parent in directory.parents:
        inside = directory.relative_to(parent)
        for name in {name for mark, name in _PACKED.items() if (parent / mark).exists()}:
            if not _ignores(parent / name, inside):
                warnings.append(
                    f"an image or a chart that is made of {quoted(parent)} may get these keys;"
                    f" add the line {inside} to its {name}"
                )
    return warnings


def _ignores(file: Path, path: Path) -> bool:
    try:
        lines = file.read_text("utf-8-sig", errors="replace").splitlines()
    except OSError:
        return False
    patterns = {line.strip().strip("/") for line in lines}
    return not patterns.isdisjoint({"*", f"**/{path.name}", str(path), *map(str, path.parents)})
