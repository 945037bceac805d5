"""Cluster files of clusters over tcp that exist only on paper."""

from typing import Any

from zraft.topology.paths import ClusterFile


def tcp_cluster_file(**fields: Any) -> ClusterFile:
    """Return the file of a cluster "c" whose first port is 21000; `fields` are added or changed."""
    common: dict[str, Any] = {
        "format": 1,
        "name": "c",
        "cluster_id": "ab" * 8,
        "transport": "tcp",
        "socket_dir": "/",
        "base_port": 21000,
        "ephemeral": False,
    }
    return ClusterFile(**(common | fields))
