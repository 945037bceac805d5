"""Refusing to run this version's nodes beside those of a release that is too old for them."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import closing, suppress
from pathlib import Path

from zraft._version import LAST_RELEASE, __version__
from zraft.advice import suggest
from zraft.cluster.connect.supervisors.launch import is_too_old
from zraft.cluster.connect.view import ASK_MS, ClusterView
from zraft.errors import ConfigError, NotRunning
from zraft.protocol.node import GetStatus, NodeStatus
from zraft.topology.paths import read_cluster


def check_versions(cluster: ClusterView) -> None:
    """Refuse if a node that answers is older than the last release: ConfigError (exit 78)."""
    answers = cluster.ask_all(cluster.file.names, GetStatus(), timeout_ms=ASK_MS).values()
    old = [one for one in answers if isinstance(one, NodeStatus) and is_too_old(one.version)]
    if old:
        raise ConfigError(
            f"zraft {__version__} cannot run beside nodes older than {LAST_RELEASE};"
            " no node was stopped or started",
            why=", ".join(f"{one.name} runs {one.version}" for one in old),
            try_=(
                f"without an outage: upgrade all nodes to {LAST_RELEASE} first",
                "or take the steps of docs/operate/upgrading.md#before-you-stop",
                "then stop all nodes: " + suggest("cluster down"),
                f"then, with {__version__} on each host: " + suggest("cluster up"),
            ),
        )


def check_versions_at(link: Path, environ: Mapping[str, str]) -> None:
    """Do `check_versions` for the cluster at `link`, if there is one."""
    with suppress(NotRunning):
        file = read_cluster(link, look_up=True)
        with closing(ClusterView(link, file, environ)) as cluster:
            check_versions(cluster)
