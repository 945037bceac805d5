"""Telling a cluster from its aliases and copies, so that a purge deletes only what it names.

An alias is a second entry in STATE that leads to a cluster's directory. `up --dir` makes one if
the directory holds a cluster of another name, and 0.5.0 left one behind for each `zraft.start` that
lost a race. A copy is another directory with the same identity and key: the other hosts obey it as
they obey the original. Where nothing proves whose the data is, it stays.
"""

import contextlib
import os
from pathlib import Path

from zraft._version import __version__
from zraft.advice import Advisor, quoted, suggest
from zraft.cluster.connect.supervisors.launch import greet
from zraft.cluster.connect.supervisors.record import find_supervisor, recorded_owner, supervisor_dir
from zraft.cluster.connect.supervisors.remote import GREETING_MS
from zraft.errors import ControlError, ZraftError
from zraft.protocol.supervisor import Hello, HelloReply
from zraft.system import processes
from zraft.system.directories import is_same_file
from zraft.system.locks import LOCK_FILE
from zraft.topology.addresses import tcp_endpoint
from zraft.topology.hostnames import read_cached_ips
from zraft.topology.paths import ClusterFile, has_moved, read_cluster_file
from zraft.transport.control import ControlSockets


def owner_of(link: Path, cluster: ClusterFile | None) -> Path | None:
    """Return the entry that owns the directory behind `link`; None if nothing proves one.

    The name in the cluster file decides. Of two homes that list it under that name, the one that
    holds the directory does, or else the one that ran it last. Under any other name, a link owns
    only what it has claimed: the rightful entry may be in a home that is unknown here.
    """
    if cluster is None:
        return link
    is_named = cluster.name == link.name
    if is_named and not link.is_symlink():
        return link
    used = [*filter(None, (recorded_owner(link), started_as(link)))]
    if is_named:
        entries = [*(entry for entry in used if entry.name == link.name), link]
    else:
        claimed = filter(None, [recorded_owner(link)])
        rivals = (entry for entry in used if not _is_same_entry(entry, link))
        entries = [link.parent / cluster.name, *claimed, *rivals]
        entries += [] if link.is_symlink() else [link]
    owner = next((entry for entry in entries if is_same_file(entry, link)), None)
    return link if owner is not None and _is_same_entry(owner, link) else owner


def claim(link: Path, cluster: ClusterFile | None) -> Path | None:
    """Return the owner that a supervisor records when it starts for `link`.

    A directory that was moved, or whose owner is gone, belongs to the first entry that uses it.
    """
    owner = owner_of(link, cluster)
    if cluster is None or cluster.name == link.name:
        return link if owner is None or owner.is_symlink() else owner
    is_free = recorded_owner(link) is not None or has_moved(link, cluster)
    return link if owner is None and is_free else owner


def how_to_purge(alias: Path, owner: Path | None, cluster: ClusterFile) -> str:
    """Return why the purge of an alias keeps the data, and the commands that delete it."""
    purge = suggest("cluster down --purge")
    if owner is None:
        why = f'the data belongs to cluster "{cluster.name}", which another ZRAFT_HOME may list'
        up = suggest("cluster up", dir=os.path.realpath(alias))
        return Advisor(cluster.name).render(f"{why}. To delete it: " + up + "; " + purge)
    advisor = Advisor(
        owner.name, home="" if is_same_file(owner.parent, alias.parent) else str(owner.parent)
    )
    return advisor.render(f"the data belongs to {owner}. To delete it: " + purge)


def started_as(directory: Path) -> Path | None:
    """Return the entry for which a directory's supervisor was started; None if none runs."""
    holder = find_supervisor(directory)
    command = [] if holder is None else processes.read_command(holder.pid)
    return Path(command[command.index("--dir") + 1]) if "--dir" in command[:-1] else None


def check_is_link(alias: Path, owner: Path) -> None:
    """Refuse to remove an alias that is the directory itself: ControlError (exit 2)."""
    if not alias.is_symlink():
        raise ControlError(
            f'{alias} holds the data of cluster "{owner.name}"; nothing was deleted',
            why=f"{owner} leads there",
            try_=suggest("cluster down --purge", cluster=owner.name, note="deletes that cluster"),
        )


def check_own_supervisor(sockets: ControlSockets, directory: Path) -> None:
    """Refuse a directory that shares its lock with another one: ControlError (exit 2).

    After a copy with hard links, a request for the copy would reach the original's supervisor.
    """
    found = greet(sockets, directory)
    if found is None or found.hello is None:
        return
    theirs = Path(found.hello.directory)
    shares_lock = is_same_file(*(supervisor_dir(one) / LOCK_FILE for one in (theirs, directory)))
    if shares_lock and not is_same_file(theirs, directory):
        raise ControlError(
            f"{directory} shares files with the cluster in {theirs}; nothing was changed",
            why="it is a copy that was made with links, and the original is running",
            try_=f"rm -r {quoted(directory)}    deletes only the copy",
        )


def original_of(sockets: ControlSockets, link: Path, cluster: ClusterFile) -> str:
    """Return where the host is that this directory is a copy of; empty if none is found."""
    if cluster.host and cluster.key:
        ip = read_cached_ips(link).get(cluster.host, cluster.host)
        endpoint = tcp_endpoint(ip, cluster.base_port, cluster.key)
        pending = sockets.ask_supervisors({endpoint: Hello(__version__)})
        theirs = pending.finish(GREETING_MS).get(endpoint)
        if isinstance(theirs, HelloReply):
            found = greet(sockets, link)
            ours = None if found is None else found.hello
            is_ours = ours is not None and (ours.pid, ours.life) == (theirs.pid, theirs.life)
            return "" if is_ours else f"{theirs.directory} on {cluster.host}"
    for entry in _candidates(link, cluster):
        with contextlib.suppress(ZraftError):  # it is gone, or no cluster
            if not is_same_file(entry, link) and read_cluster_file(entry).key == cluster.key:
                return os.path.realpath(entry)
    return ""


def _candidates(link: Path, cluster: ClusterFile) -> list[Path]:
    """Return the entries under which the files behind `link` have been used, strongest first."""
    return [*filter(None, (link.parent / cluster.name, recorded_owner(link), started_as(link)))]


def _is_same_entry(one: Path, other: Path) -> bool:
    return one.name == other.name and is_same_file(one.parent, other.parent)
