"""The `etcd` settings of an `up`: merged with the recorded ones, checked, and given their ports.

Unlike other settings they can change while nodes run, because only the gateways read them.
"""

from __future__ import annotations

from collections.abc import Collection

import msgspec

from zraft.cluster.checks.gateways import check_gateways
from zraft.cluster.connect.ports import HIGHEST_PORT, can_bind, parse_listen
from zraft.cluster.connect.supervisors.record import recorded_config
from zraft.errors import EXIT_LOCKED, ControlError, SupervisorError
from zraft.protocol.supervisor import Up
from zraft.topology.addresses import FIRST_PORT, host_and_port
from zraft.topology.paths import ClusterFile
from zraft_supervisor.creation import checked_settings

FREE_PORTS = range(11_000, FIRST_PORT, 20)
"""The first ports that `--etcd 0` tries: below those of the nodes, and the ephemeral range."""


def with_etcd(up: Up, cluster: ClusterFile, own_ports: Collection[int] = ()) -> ClusterFile:
    """Return the cluster file with the `etcd` settings in `up`; the same object if they are equal.

    Args:
        own_ports: the ports on which this cluster's gateways listen now.

    Raises:
        ControlError: an invalid address (exit 2).
        ConfigError: see `check_gateways` (exit 78).
        SupervisorError: a port is in use (exit 75).
    """
    recorded = cluster.settings.get("etcd", {})
    given = recorded if up.settings is None else up.settings.get("etcd", {})
    section = checked_settings({"etcd": {**given, **up.etcd}}).get("etcd", {})
    if up.etcd.get("listen") == "":  # after `--etcd off`, an open port has to be asked for again
        section.pop("insecure", None)
    if section == recorded:
        return cluster
    if "listen" not in section:
        return _with_section(cluster, section)
    host, port = parse_listen(section["listen"], "--etcd")

    def at(first_port: int) -> ClusterFile:
        return _with_section(cluster, section | {"listen": host_and_port(host, first_port)})

    check_gateways(at(port), recorded_config(at(port)))  # before anything binds the address
    if port:
        _check_ports(at(port), own_ports)
        return at(port)
    start = int(cluster.cluster_id, 16) % len(FREE_PORTS)  # so that clusters rarely compete
    before = [cluster.etcd_listen[1]] if cluster.etcd_listen else []
    for first_port in (*before, *FREE_PORTS[start:], *FREE_PORTS[:start]):
        if _unusable(at(first_port), own_ports) is None:
            return at(first_port)
    raise SupervisorError("no free ports for the etcd API", exit_code=EXIT_LOCKED)


def _with_section(cluster: ClusterFile, section: dict[str, object]) -> ClusterFile:
    others = {name: values for name, values in cluster.settings.items() if name != "etcd"}
    return msgspec.structs.replace(
        cluster, settings=others | ({"etcd": section} if section else {})
    )


def _unusable(cluster: ClusterFile, own_ports: Collection[int]) -> tuple[str, int] | None:
    """Return the first address at which a gateway could not listen."""
    for member in cluster.members:
        host, port = cluster.etcd_address(member.name)
        if port > HIGHEST_PORT or not (port in own_ports or can_bind(port, host)):
            return host, port
    return None


def _check_ports(cluster: ClusterFile, own_ports: Collection[int]) -> None:
    address = _unusable(cluster, own_ports)
    if address is None:
        return
    what = f"the etcd API cannot listen on {host_and_port(*address)}"
    rule = "each node takes one port, from the given one on"
    try_ = ("--etcd 0    picks free ports", "--etcd PORT    begins at another one")
    if address[1] > HIGHEST_PORT:
        raise ControlError(what, why=f"{rule}, and the last is {HIGHEST_PORT}", try_=try_)
    why = f"the port is in use, or reserved for root; {rule}"
    raise SupervisorError(what, why=why, try_=try_, exit_code=EXIT_LOCKED)
