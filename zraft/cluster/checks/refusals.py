"""Validation of requests before anything is started. Each error suggests what to do instead.

The supervisor applies the same rules: a client may be older, and two clients may race.
"""

import os
import platform
import sys
from pathlib import Path

from zraft.advice import suggest
from zraft.errors import ControlError
from zraft.inputs.files import typed_path
from zraft.protocol.supervisor import Down, Up
from zraft.system import check_system
from zraft.topology.paths import MAX_NODES, ClusterFile, missing_target

DEFAULT_NODES = 5


def check_platform(system: str = sys.platform, release: str = platform.release()) -> None:
    """Refuse this system if no cluster can run on it: ConfigError (exit 78)."""
    check_system(system, release)


def check_nodes(nodes: int) -> None:
    """Refuse an invalid size for a new cluster: ControlError (exit 2)."""
    if not 1 <= nodes <= MAX_NODES:
        raise ControlError(
            f"a cluster cannot have {nodes} nodes",
            why=f"the rule is: 1 to {MAX_NODES}; an odd number is best",
            try_=suggest("cluster up -n 5"),
        )


def check_data_dir(link: Path, data: Path | None, *, ephemeral: bool) -> None:
    """Refuse an unusable or conflicting data directory: ControlError (exit 2).

    Args:
        link: STATE/<name>.
        data: the value of `--dir`.
        ephemeral: the value of `--ephemeral`.
    """
    directory = os.path.realpath(data or link)
    if any("\udc80" <= character <= "\udcff" for character in directory):
        raise ControlError(
            f"{directory} cannot hold a cluster",
            why="its path is not UTF-8, and the cluster's files and messages have to name it",
            try_="choose another directory with --dir or ZRAFT_HOME",
        )
    if data is None:
        return
    if ephemeral:
        raise ControlError(
            "--dir and --ephemeral contradict each other",
            why="an ephemeral cluster lives in a temporary directory of its own",
        )
    check_same_directory(link, data)


def check_same_directory(link: Path, data: Path) -> None:
    """Refuse a `--dir` for a cluster that is elsewhere: ControlError (exit 2)."""
    if os.path.lexists(link) and os.path.realpath(link) != os.path.realpath(data):
        if lost := missing_target(link):
            raise ControlError(lost.what, why=lost.why, try_=lost.advice)
        raise ControlError(
            f'cluster "{link.name}" is in {os.path.realpath(link)}',
            why=f"it cannot be in {data} as well",
            try_=(
                suggest("cluster up", note="without --dir"),
                suggest("cluster up", dir=data, cluster="NAME", note="makes another one"),
            ),
        )


def check_host(cluster: ClusterFile) -> None:
    """Refuse to start nodes of a cluster that has none on this machine: ControlError (exit 2)."""
    if cluster.transport == "tcp" and not cluster.members:
        raise ControlError(
            f'cluster "{cluster.name}" has no node on this machine',
            why="it runs on other machines, and this one has a key to reach it",
            try_=(
                suggest("cluster status"),
                "echo CODE | "
                + suggest("cluster join -", cluster="NAME", note="makes this machine a host of it"),
            ),
        )


def check_same(up: Up, cluster: ClusterFile) -> None:
    """Refuse an `up` that conflicts with the existing cluster: ControlError (exit 2)."""
    check_host(cluster)
    have, name = len(cluster.names), cluster.name
    if up.nodes is not None and up.nodes != have:
        raise ControlError(
            f'cluster "{name}" has {have} nodes, not {up.nodes}',
            why="-n is for a new cluster; this one keeps its data and its members",
            try_=(
                suggest("cluster up", note=f"starts the {have}"),
                suggest("node add") + ", " + suggest("node remove NAME", note="change them"),
                suggest("cluster down --purge", note="deletes it and its data"),
                suggest(
                    "cluster up", n=up.nodes, cluster="NAME", note="makes another one beside it"
                ),
            ),
        )
    if up.transport is not None and up.transport != cluster.transport:
        raise ControlError(
            f'cluster "{name}" uses {cluster.transport}, not {up.transport}',
            why="the transport is fixed when a cluster is made",
            try_=suggest("cluster up", transport=up.transport, cluster="NAME"),
        )
    if up.restore is not None and up.restore != cluster.restored_from:
        file = typed_path(Path(up.restore))
        raise ControlError(
            f'cluster "{name}" exists',
            why="a backup becomes a new cluster; the state of one that exists is never replaced",
            try_=(
                suggest("backup restore", file, cluster="NAME", note="makes another one beside it"),
                suggest("cluster down --purge", note="deletes this one and its data"),
            ),
        )
    if up.ephemeral and not cluster.ephemeral:
        raise ControlError(
            f'cluster "{name}" keeps its data',
            why="whether a cluster is ephemeral is fixed when it is made",
            try_=(
                suggest("cluster up"),
                suggest("cluster up --ephemeral", cluster="NAME"),
            ),
        )


def check_same_id(down: Down, cluster: ClusterFile) -> None:
    """Refuse a purge that is meant for another cluster: ControlError (exit 2).

    A later cluster can have the same name, and with a hosts file the same addresses and keys.
    """
    if down.cluster_id not in {"", cluster.cluster_id}:
        where = cluster.host or "this machine"
        raise ControlError(
            f'"{cluster.name}" on {where} is another cluster; nothing was deleted there',
            why=f"its id is {cluster.cluster_id}, and the purge is for {down.cluster_id}",
            try_="to delete it too, run there: "
            + suggest("cluster down --purge", cluster=cluster.name),
        )
